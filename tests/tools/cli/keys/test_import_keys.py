"""Copies between clusters in memory, and from a real etcd."""

from __future__ import annotations

import io
import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from twisted.internet import reactor

from kvdb.api.etcd.messages import METHODS
from kvdb.client.errors import (
    Compacted,
    Forbidden,
    Refused,
    Unavailable,
    UnexpectedResponse,
)
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.testing import FakeCluster
from kvdb.tools.cli.keys import import_keys
from kvdb.tools.cli.keys.import_keys import copy_keys, tell
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.transfer.etcd_source import EtcdSource
from kvdb.tools.transfer.importer import MAX_LISTED_SURPLUS, Summary
from kvdb.tools.transfer.key_source import SourceKey, SourcePage
from kvdb.tools.transfer.writer import MAX_WRITE_KEYS
from tests.api.etcd.real_etcd import etcd_member
from tests.support.processes import PATIENCE
from tests.support.shell import Shell
from tests.support.timeouts import timed

CLOCK: Any = reactor


def session_of(cluster: FakeCluster, as_json: bool = False) -> Session:
    streams = io.BytesIO(), io.BytesIO(), io.StringIO()
    return Session(cluster.reactor, cluster.client(), *streams, as_json, False)


class Pair:
    """Two clusters, one of which is imported into the other."""

    def __init__(self) -> None:
        self.source = FakeCluster(1)
        self.here = FakeCluster(1, self.source.reactor)
        self.session = session_of(self.here)

    def put(self, cluster: FakeCluster, **pairs: bytes) -> None:
        client = cluster.client()
        for key, value in pairs.items():
            cluster.run(client.put(key, value))

    def copy(
        self, prefix: bytes = b"", of_copy: bytes = b"", leased: bool = False, **more
    ) -> Summary:
        transport = self.source.client()._calls.transport
        [url] = self.source.endpoints
        source = EtcdSource(self.source.reactor, url, transport)
        work = copy_keys(self.session, source, prefix, of_copy, leased, **more)
        return self.source.run(work)

    def there(self) -> dict[bytes, bytes | None]:
        async def found() -> dict[bytes, bytes | None]:
            client = self.here.client()
            return {entry.key: entry.value async for entry in client.list()}

        return self.source.run(found())


@pytest.fixture
def pair() -> Pair:
    return Pair()


def test_only_differences_are_written(pair: Pair) -> None:
    names = [f"k{number:03}" for number in range(MAX_WRITE_KEYS + 20)]
    pair.put(pair.source, **dict.fromkeys(names, b"\xff"))
    pair.put(pair.here, k005=b"other", k006=b"\xff", own=b"kept")
    done = pair.copy()
    own = {"surplus": 1, "remaining": [b"own"]}
    assert done == Summary(
        revision=121, undo_revision=4, written=119, unchanged=1, **own
    )
    expected = {name.encode(): b"\xff" for name in names}
    assert pair.there() == {**expected, b"own": b"kept"}
    revision = pair.here.store.revision
    assert pair.copy() == Summary(revision=121, unchanged=120, **own)
    assert pair.here.store.revision == revision


def test_watches_of_the_source_are_told_to_list_again(pair):
    pair.put(pair.source, a=b"1", b=b"2")
    done = pair.copy(advance=True)
    assert "is advanced" in pair.session.errors.getvalue()
    store = pair.here.store
    assert done.undo_revision == store.compacted_revision
    assert store.get(b"a").create_revision > done.revision + 10**9
    watch = pair.session.client.watch(since=done.revision)
    with pytest.raises(Compacted):
        pair.source.run(anext(watch))
    before = store.revision, store.compacted_revision
    pair.put(pair.source, a=b"1")
    pair.copy(advance=True)
    assert (store.revision, store.compacted_revision) == before


def test_a_dry_run_keeps_the_history(pair):
    pair.put(pair.source, a=b"1")
    assert pair.copy(advance=True, dry_run=True).written == 1
    assert pair.here.store.revision == 1
    assert "would advance the revision" in pair.session.errors.getvalue()


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_cluster_with_history_is_not_advanced(pair, dry_run):
    pair.put(pair.source, a=b"1")
    pair.put(pair.here, own=b"1")
    with pytest.raises(Refused, match="would discard the history") as raised:
        pair.copy(advance=True, dry_run=dry_run)
    assert "--keep-history" in raised.value.hint
    assert raised.value.hint.endswith("kvdbctl compact --advance 2000000000")
    assert (pair.there(), pair.here.store.revision) == ({b"own": b"1"}, 2)
    pair.source.run(pair.session.client.compact(2000000000, advance=True))
    pair.put(pair.here, own=b"2")
    assert pair.copy(advance=True, dry_run=dry_run).written == 1
    assert pair.here.store.compacted_revision == 2000000000


def test_a_cluster_whose_history_is_empty_is_advanced(pair):
    pair.put(pair.source, a=b"1")
    pair.put(pair.here, own=b"1")
    pair.here.compact(2)
    assert pair.copy(advance=True).undo_revision == 2000000000


def test_a_member_that_lags_does_not_make_the_cluster_look_new(pair):
    new = pair.source.run(pair.session.client.status())

    async def status():
        return new

    pair.session.client.status = status
    pair.put(pair.here, own=b"1")
    with pytest.raises(Refused, match="would discard the history"):
        pair.copy(advance=True)


@pytest.mark.parametrize(
    ("call", "error", "raised"),
    [("compact", Forbidden, Refused), ("status", Unavailable, Unavailable)],
)
def test_nothing_is_written_if_the_revision_is_not_advanced(pair, call, error, raised):
    async def fail(*_, **__):
        raise error("the reason")

    setattr(pair.session.client, call, fail)
    pair.put(pair.source, a=b"1")
    with pytest.raises(raised, match="the reason"):
        pair.copy(advance=True)
    assert pair.here.store.revision == 1


def test_a_prefix_is_replaced(pair: Pair) -> None:
    pair.put(pair.source, **{"app/a": b"1", "/app/b": b"2", "apple": b"3"})
    assert pair.copy(b"app/", b"/app/").read == 1
    assert pair.copy(b"/app/", b"").read == 1
    assert pair.there() == {b"/app/a": b"1", b"b": b"2"}


def test_keys_with_a_lease_are_left_out(pair: Pair) -> None:
    client = pair.source.client()
    pair.source.run(client.put("session", b"1", ttl=3600))
    done = pair.copy()
    assert done == Summary(revision=2, leased=1)
    assert pair.there() == {}
    tell(pair.session, done)
    out: Any = pair.session.output
    errors: Any = pair.session.errors
    assert out.getvalue() == b"revision 2: 1 read, 0 written, 0 unchanged\n"
    assert "not copied, as they have a lease: 1." in errors.getvalue()
    assert pair.copy(leased=True).written == 1
    assert pair.there() == {b"session": b"1"}


def test_long_values(pair: Pair) -> None:
    pair.put(pair.source, a=b"a", b=bytes(1 << 20), c=b"\xff" * (1 << 20), d=b"d")
    assert pair.copy().written == 4
    assert pair.copy().unchanged == 4


class Pages:
    """A source with one page for each step; a step that is a function is called."""

    def __init__(self, *steps):
        self.steps = steps

    async def pages(self, prefix):
        for step in self.steps:
            if callable(step):
                await step()
            else:
                entries = [SourceKey(*one, False) for one in step.items()]
                yield SourcePage(7, len(entries), entries)


def copy_pages(pair, *steps, **options):
    work = copy_keys(pair.session, Pages(*steps), b"", b"", False, **options)
    return pair.source.run(work)


def printed(pair, done):
    status = tell(pair.session, done)
    return status, pair.session.output.getvalue(), pair.session.errors.getvalue()


@pytest.mark.slow
def test_every_key_and_value_that_etcds_api_accepts(pair):
    keys = [b"\0", b"/", b"//", b"/1", b"/_/kv", b"/a/../b", b"a b?#%", b"\xff\xff"]
    for value in (b"", b"\xff" * ((1 << 20) + 300)):
        wanted = dict.fromkeys(keys, value)
        assert copy_pages(pair, wanted).written == len(keys)
        assert pair.there() == wanted
    # Together these values are more than one transaction may delete.
    largest = {b"k": bytes((3 << 19) - 100)}
    assert copy_pages(pair, largest, delete=True).deleted == len(keys)
    assert pair.there() == largest
    assert copy_pages(pair, largest).unchanged == 1


@pytest.mark.parametrize("size", [(3 << 19) + 1, 4 << 20])
def test_a_value_beyond_the_request_limit_is_named(pair, size):
    pair.put(pair.here, b=b"old")
    done = copy_pages(pair, {b"a": b"1", b"b": bytes(size)}, delete=True)
    status, _, errors = printed(pair, done)
    assert status == 4
    assert f"b: the value has {size} bytes" in errors
    assert "--max-request-bytes" in errors
    assert pair.there() == {b"a": b"1", b"b": b"old"}


def test_a_key_that_is_only_the_prefix_is_named(pair):
    pair.put(pair.source, app=b"1", apple=b"2")
    done = pair.copy(b"app", b"")
    assert done.reasons == [": the key is empty without its prefix"]
    assert pair.there() == {b"le": b"2"}


def test_surplus_keys_are_reported_and_deleted_within_the_prefix(pair):
    pair.put(pair.source, **{"old/050": b"1", "other": b"2"})
    pair.put(pair.here, **{f"new/{n:03}": b"1" for n in range(120)}, new=b"", z=b"")
    _, output, errors = printed(pair, pair.copy(b"old/", b"new/"))
    assert output == b"revision 3: 1 read, 0 written, 1 unchanged\n"
    assert errors.count("surplus: new/") == MAX_LISTED_SURPLUS
    assert "the source lacks: 119. --delete deletes them" in errors
    assert len(pair.there()) == 122
    _, output, _ = printed(pair, pair.copy(b"old/", b"new/", delete=True))
    assert output.endswith(b"1 unchanged, 119 deleted\n")
    assert list(pair.there()) == [b"new", b"new/050", b"z"]


def test_delete_spares_keys_with_a_lease_on_either_side(pair):
    pair.source.run(pair.source.client().put("session", b"1", ttl=3600))
    pair.source.run(pair.here.client().put("lock", b"held", ttl=3600))
    pair.put(pair.here, session=b"own", gone=b"")
    done = pair.copy(delete=True)
    assert (done.leased, done.surplus, done.deleted) == (1, 2, 1)
    assert pair.there() == {b"lock": b"held", b"session": b"own"}
    assert "surplus: lock\n" in printed(pair, done)[2]


def test_delete_spares_keys_that_are_written_meanwhile(pair, monkeypatch):
    monkeypatch.setattr("kvdb.tools.transfer.import_target.MAX_PAGE_KEYS", 2)
    pair.put(pair.here, a=b"", b=b"", d=b"", w=b"", x=b"")

    async def write():
        for key in ("a", "y"):  # one that has been listed, and one that will be
            await pair.session.client.put(key, b"new")

    done = copy_pages(pair, {b"c": b""}, write, {b"e": b""}, delete=True)
    assert (done.surplus, done.deleted, done.remaining) == (6, 4, [b"a", b"y"])
    assert list(pair.there()) == [b"a", b"c", b"e", b"y"]


@pytest.mark.parametrize("size", [1, (1 << 20) + 300])
def test_a_key_that_gets_a_lease_meanwhile_is_kept(pair, size):
    async def lock():
        await pair.session.client.put("b", b"held", ttl=3600)

    done = copy_pages(pair, {b"a": b""}, lock, {b"b": bytes(size)})
    assert (done.written, done.live_leases.names) == (1, [b"b"])
    assert tell(pair.session, done) == 3
    assert pair.there() == {b"a": b"", b"b": b"held"}


def test_an_empty_source_deletes_nothing(pair):
    assert pair.copy(delete=True).deleted == 0
    pair.put(pair.source, other=b"")
    pair.put(pair.here, app=b"1")
    revision = pair.here.store.revision
    with pytest.raises(Refused, match="would delete every key that begins with a"):
        pair.copy(b"a", b"a", delete=True, advance=True)
    assert pair.here.store.revision == revision


def test_a_source_that_fails_deletes_nothing(pair):
    async def fail():
        raise Unavailable("connection refused")

    before = {f"a{number:03}": b"" for number in range(120)}
    pair.put(pair.here, **before)
    with pytest.raises(Unavailable):
        copy_pages(pair, {b"b": b""}, fail, delete=True)
    assert "roll back to --revision 121 to undo" in pair.session.errors.getvalue()
    with pytest.raises(UnexpectedResponse, match="out of order: a000 follows b"):
        copy_pages(pair, {b"b": b""}, {b"a000": b""}, delete=True)
    assert len(pair.there()) == len(before)


def test_a_user_who_may_not_list_the_prefix(pair):
    async def refuse(*_, **__):
        raise Forbidden("this requires a role with read")
        yield

    pair.session.client.pages = refuse
    pair.put(pair.source, a=b"1", b=b"2")
    pair.put(pair.here, a=b"1", c=b"3")
    with pytest.raises(Forbidden):
        pair.copy(delete=True)
    assert pair.copy() == Summary(
        revision=3, undo_revision=3, written=1, unchanged=1, surplus=None
    )
    assert list(pair.there()) == [b"a", b"b", b"c"]


def test_a_key_that_is_too_long_is_named(pair: Pair) -> None:
    pair.put(pair.source, a=b"a", bb=b"b", c=b"c")
    done = pair.copy(b"", b"x" * 4095)
    assert (done.written, done.left_out, tell(pair.session, done)) == (2, 1, 4)
    errors: Any = pair.session.errors
    assert "xxbb: the key has 4097 bytes" in errors.getvalue()


def test_the_summary_in_json(pair: Pair) -> None:
    session = session_of(pair.here, as_json=True)
    tell(session, Summary(revision=5, written=2, unchanged=1))
    out: Any = session.output
    assert json.loads(out.getvalue()) == {
        "read": 3,
        "revision": 5,
        "undo_revision": None,
        "written": 2,
        "unchanged": 1,
        "leased": 0,
        "live_leases": 0,
        "skipped": 0,
        "left_out": 0,
        "surplus": 0,
        "deleted": 0,
    }


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("ftp://h:1",), "is not a valid endpoint"),
        (("snapshot.db",), "snapshot.db: file not found"),
        (("/no/file",), "/no/file: file not found"),
        (("/tmp", "--format=etcd"), "/tmp cannot be read: Is a directory"),
        (("h:1", "--source-user", "ann"), "require each other"),
        (
            ("h:1", "--source-user", "ann", "--source-password-file", "/no/file"),
            "--source-password-file: /no/file cannot be read: No such file",
        ),
        (("h:1", "--source-cacert", "/no/file"), "/no/file"),
    ],
)
def test_wrong_usage(arguments: tuple[str, ...], why: str) -> None:
    shell = Shell()
    assert shell.run("import", *arguments) == (2, b"")
    assert why in shell.error


@pytest.mark.slow
@timed
async def test_a_real_etcd_with_users() -> None:
    with etcd_member() as (url, channel):

        def call(method: str, /, **fields: Any) -> None:
            one = METHODS["etcdserverpb." + method]
            channel.unary_unary(
                "/etcdserverpb." + method,
                request_serializer=one.request.SerializeToString,
            )(one.request(**fields), timeout=PATIENCE)

        for number in range(300):
            call("KV/Put", key=b"%03d" % number, value=b"\xff%d" % number)
        for number in range(12):  # more than a message of gRPC may have
            call("KV/Put", key=b"long%d" % number, value=bytes(1_000_000))
        call("Lease/LeaseGrant", TTL=3600, ID=5)
        call("KV/Put", key=b"session", lease=5)
        call("Auth/UserAdd", name="root", password="secret")
        call("Auth/UserGrantRole", user="root", role="root")
        call("Auth/AuthEnable")
        here = FakeCluster(1, CLOCK)
        transport = HTTPTransport.over_sockets(CLOCK, {}, None)
        session = session_of(here)
        try:
            stranger = EtcdSource(CLOCK, url, transport)
            with pytest.raises(Refused, match="user name is empty"):
                await copy_keys(session, stranger, b"", b"", False)
            source = EtcdSource(CLOCK, url, transport, "root", "secret")
            done = await copy_keys(session, source, b"", b"", False)
            assert (done.written, done.leased) == (312, 1)
            assert (await session.client.get("007")).value == b"\xff7"
            assert (await session.client.get("long11")).value == bytes(1_000_000)
            again = await copy_keys(session, source, b"", b"", False)
            assert (again.written, again.unchanged) == (0, 312)
        finally:
            await transport.close()
            await session.client.close()
            await here.close()


@pytest.mark.parametrize("own", ["", "/app-2", "/apple"])
@pytest.mark.parametrize("is_server", [True, False])
def test_delete_spares_neighbours_unless_etcd_has_some(
    pair, monkeypatch, tmp_path, is_server, own
):
    keys = ["/app", "/app/a", "/app/b", "/app/c", *filter(None, [own])]
    pair.put(pair.source, **dict.fromkeys(keys, b"1"))
    pair.put(pair.here, **{"/apples": b"2"})
    [source] = pair.source.endpoints
    if is_server:
        transport = pair.source.client()._calls.transport
        monkeypatch.setattr(import_keys, "ReactorTransport", lambda *_: transport)
    else:
        source = str(tmp_path / "etcd.db")
        with closing(pair.source.store.open_etcd_snapshot(lambda: 1 << 30)) as snapshot:
            Path(source).write_bytes(b"".join(snapshot.pieces()))
    options = "--prefix=/app", "--delete", "--keep-history"
    shell = Shell(pair.here)
    assert shell.run("import", source, *options)[0] == (0 if own else 4)
    assert ("would also delete /apples" in shell.error) == (not own)
    assert set(pair.there()) == {key.encode() for key in (keys if own else ["/apples"])}
