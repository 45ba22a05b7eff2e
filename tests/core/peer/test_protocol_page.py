"""The tables of protocol.md describe the bytes that the code sends."""

import re
from pathlib import Path

from attrs import evolve
from google_crc32c import value as crc32c

from kvdb.core.peer.codec import TRAVELLING, encode_message
from kvdb.core.peer.framing import FrameType, encode_frame
from kvdb.core.peer.handshake import (
    Hello,
    MemberIdentity,
    Purpose,
    RefusalCode,
    encode_hello,
)
from kvdb.core.peer.report import (
    BackupReport,
    HistoryReport,
    MemberReport,
    encode_report,
)
from kvdb.core.peer.snapshots import ResultCode
from kvdb.core.raft.messages import Entry, Message, MessageType
from kvdb.core.store.releases import MAX_VERSION, MIN_VERSION
from kvdb.core.wal.records import encode_entry
from kvdb.core.wal.starts import Starts

PAGE = Path(__file__).parents[3] / "docs/internals/protocol.md"


def section(title):
    return PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]


def laid_out(title, values, n=0):
    """The bytes by a section's table; `values` are by the first words of its rows."""
    table = section(title).split("| offset |")[1].split("\n\n")[0]
    data = b""
    for row in table.splitlines()[2:]:
        offset, size, text = (cell.strip() for cell in row.split("|")[1:4])
        if offset:
            assert sum(map(int, offset.replace("n", str(n)).split("+"))) == len(data)
        [value] = [v for words, v in values.items() if re.match(rf"{words}\b", text)]
        if isinstance(value, int):
            value = value.to_bytes(int(size.split()[0]), "big")
        elif "+" in size:
            data += len(value).to_bytes(int(size.split()[0]), "big")
            if "each" in size:
                value = b"".join(v.to_bytes(int(size.split()[2]), "big") for v in value)
        data += value
    return data


def numbered(title, name):
    found = re.findall(rf"\| (\d+) \| ({name}) (?=\|)", section(title))
    return {text.upper().replace(" ", "_"): int(number) for number, text in found}


def test_frame():
    values = {"length": 2, "type": 4, "CRC": crc32c(b"\4ab"), "body": b"ab"}
    assert laid_out("Frames", values) == encode_frame(FrameType.MESSAGES, b"ab")


def test_hello():
    identity = MemberIdentity(11, 12, 13, "http://h:1", Starts(15, (16,)))
    hello = Hello(identity, 14, Purpose.SNAPSHOT, 3, 4)
    values = {
        "`kvdbpeer": b"kvdbpeer",
        "lowest": 3,
        "highest": 4,
        "cluster": 13,
        "sender's member": 11,
        "sender's instance": 12,
        "member id": 14,
        "purpose": 2,
        "length": 10,
        "sender's peer URL": b"http://h:1",
        "number of starts": 15,
        "number of ids": 1,
        "the ids": 16,
        "optional": 17,
    }
    hello = evolve(hello, target_instance=17)
    assert laid_out("Handshake", values, n=10) == encode_hello(hello)


def test_message():
    entry = Entry(term=1, index=2, data=b"data")
    record = encode_entry(entry)
    message = Message(
        MessageType.APP,
        to=4,
        from_=5,
        term=6,
        log_term=7,
        index=8,
        commit=9,
        reject=True,
        reject_hint=10,
        entries=(entry,),
        context=b"ab",
    )
    values = {
        "type": 3,
        "flags": 1,
        "length": 2,
        "number": 1,
        "total": len(record),
        "to": 4,
        "from": 5,
        "term": 6,
        "log term": 7,
        "index": 8,
        "commit": 9,
        "reject": 10,
        "the entries": record,
        "the snapshot": b"",
        "the context": b"ab",
    }
    assert laid_out("Messages", values) == encode_message(message)


def test_report():
    report = MemberReport(
        role="leader",
        term=3,
        leader=4,
        commit_index=5,
        applied_index=6,
        last_index=7,
        revision=8,
        store_bytes=9,
        log_bytes=10,
        version="v",
        client_url="url",
        links=(11, 12),
        windows=((13, 14),),
        is_full=True,
        conditions=15,
        access_digest=16,
        time_ms=22,
        options=(("tick", 23),),
        history=HistoryReport(24, 25),
        leader_priority=26,
        chosen_term=27,
        checksums=((28, 29),),
        backup=BackupReport(
            url_digest=17,
            index=18,
            revision=19,
            age_ms=20,
            full_age_ms=None,
            gaps=21,
            error="why",
            notice="lost",
            history="ours",
        ),
    )
    values = {
        "role: .*2 leader": 2,
        "term": 3,
        "leader": 4,
        "commit": 5,
        "applied": 6,
        "last": 7,
        "revision": 8,
        "size of its store": 9,
        "size of its log": 10,
        "length of its release": b"v",
        "length of its clients": b"url",
        "number of links": [11, 12],
        "number of windows": [13 << 64 | 14],
        "flags: .*4 its disk is full, 8 conditions.*16 and 64.*32 the": 252,
        "conditions": 15,
        "access digest": 16,
        "hash of its": 17,
        "index of the last entry": 18,
        "newest revision": 19,
        "age of the backup": 20,
        "full backup's age": 2**64 - 1,
        "gaps": 21,
        "its own clock": 22,
        "length of the backup's last error": b"why",
        "length of a lasting warning": b"lost",
        "number of options": 1,
        "length of the option's name": b"tick",
        "CRC-32": 23,
        "bytes of history": 24,
        "where a leader": 25,
        "length of the name of the backup's history": b"ours",
        "its `--leader-priority": 26,
        "the term whose leader": 27,
        "number of checksums": [28 << 64 | 29],
    }
    assert laid_out("Reports", values) == encode_report(report)


def test_numbers():
    assert numbered("Frames", "[A-Z_]+") == FrameType.__members__
    assert numbered("Refusals", "[a-z ]+") == RefusalCode.__members__
    assert numbered("Messages", "[A-Z_]+") == {t.name: t for t in TRAVELLING.values()}
    results = ", ".join(f"{code.value} {code.name.lower()}" for code in ResultCode)
    assert results in " ".join(section("Snapshots").split())
    assert MIN_VERSION == MAX_VERSION
    assert f"only version {MAX_VERSION}," in section("Handshake")
