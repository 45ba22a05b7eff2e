"""New addresses for the members of a stopped cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvdb.core.store.commands import Command, Put, SetMember
from kvdb.core.wal.filesystem import DirectoryInUse, hold_lock
from kvdb.core.wal.moves import Move, MovesFile
from kvdb.tools.offline.directory import UnusableDirectory
from kvdb.tools.offline.files import real_filesystem
from kvdb.tools.offline.readdress import Readdressed, readdress
from tests.tools.offline.member import CLUSTER_ID, MEMBERS, fingerprint, make_member

OLD = {one.id: one.url for one in MEMBERS}
NEW = {node: f"http://10.1.0.{node}:1" for node in OLD}


def give(directory: Path, urls: dict[int, str] = NEW) -> Readdressed:
    return readdress(real_filesystem(), str(directory), urls)


def moves_in(directory: Path) -> dict[int, Move]:
    return MovesFile(real_filesystem(), str(directory / "log")).read()


def test_log_and_store_are_not_changed(tmp_path: Path) -> None:
    member = make_member(tmp_path / "1", [Put(b"/a", b"")])
    before = fingerprint(member)
    assert give(member) == Readdressed(CLUSTER_ID, 1, NEW)
    assert moves_in(member) == {n: Move((OLD[n],), NEW[n]) for n in OLD}
    after = fingerprint(member)
    log = str(member / "log")
    added = after.keys() - before.keys()
    assert added == {f"{log}/moves"}
    assert {p for p in before if before[p] != after[p]} == {log}, "only its names"


@pytest.mark.parametrize("applied", [0, 1, 2, None])
@pytest.mark.parametrize("commit", [1, 2, 4])
def test_urls_in_entries_are_replaced_too(
    tmp_path: Path, applied: int | None, commit: int
) -> None:
    """Whether they are applied or committed or not."""
    changes: list[Command] = [
        SetMember(2, "http://x:1"),
        SetMember(2, "http://y:1"),
        Put(b"/a", b""),
    ]
    member = make_member(
        tmp_path / "1", changes, applied=applied, commit=max(commit, 1 + (applied or 3))
    )
    give(member)
    had = [OLD[2], "http://x:1", "http://y:1"][3 if applied is None else applied :]
    last = "http://y:1"
    assert moves_in(member)[2] == Move(tuple(sorted({*had, last})), NEW[2])


def test_a_second_move_includes_the_first(tmp_path: Path) -> None:
    """Another member may have recorded it in the meantime."""
    member = make_member(tmp_path / "1")
    give(member)
    other = {**NEW, 3: "http://10.2.0.3:1"}
    give(member, other)
    assert moves_in(member)[3] == Move(tuple(sorted((OLD[3], NEW[3]))), other[3])
    assert moves_in(member)[1] == Move((OLD[1],), NEW[1])
    give(member, OLD)
    assert moves_in(member)[1] == Move((NEW[1],), OLD[1])


def test_without_a_difference_there_is_no_file(tmp_path: Path) -> None:
    member = make_member(tmp_path / "1")
    give(member, OLD)
    assert not (member / "log" / "moves").exists()


@pytest.mark.parametrize(
    ("urls", "why"),
    [
        ({1: NEW[1], 2: NEW[2]}, r"3=http://127.0.0.1:3 is missing"),
        ({**NEW, 1: OLD[2]}, "is the present URL of member 2: use another port"),
    ],
)
def test_urls_that_do_not_fit(tmp_path: Path, urls: dict[int, str], why: str) -> None:
    member = make_member(tmp_path / "1")
    with pytest.raises(UnusableDirectory, match=why):
        give(member, urls)
    assert moves_in(member) == {}


def test_other_directories_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UnusableDirectory, match="is not a kvdb data directory"):
        give(tmp_path)
    member = make_member(tmp_path / "1")
    lock = hold_lock(str(member / "log" / "lock"))
    with pytest.raises(DirectoryInUse):
        give(member)
    lock.release()
    monkeypatch.setattr(
        "kvdb.tools.offline.readdress.other_owner", lambda _: (12345, 1)
    )
    with pytest.raises(UnusableDirectory, match="belongs to another user"):
        give(member)
