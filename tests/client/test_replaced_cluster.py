"""Watches and recipes whose endpoints begin to lead to another cluster."""

from collections import Counter

import pytest

from kvdb.api.rest.context import Context
from kvdb.client import BadRequest, Compacted
from kvdb.client.recipes.mapping import RELIST_SECONDS
from kvdb.client.testing import FakeCluster


@pytest.fixture(params=[True, False], ids=["direct", "header dropped by a proxy"])
def has_fingerprints(request, monkeypatch):
    if not request.param:
        monkeypatch.setattr(Context, "fingerprint_header", lambda _: {})
    return request.param


def filled(writes, reactor=None):
    cluster = FakeCluster(reactor=reactor)
    client = cluster.client()
    for write in writes.split():
        cluster.run(client.put(*f"/{write}".split("=")))
    return cluster


def replace(old, new):
    for node, member in old.members.items():
        member.site = new.members[node].site
    for member in old.members.values():
        member.cut()


@pytest.mark.parametrize("more", ["", "db=new", "db=new db=new db=new"])
def test_a_mapping_takes_only_the_differences(has_fingerprints, more):
    old, changes = filled("db=old gone=1 same=1"), []
    mapping = old.client().watched_mapping("/", on_change=changes.append)
    old.run(mapping.start())
    replace(old, filled(f"db=new same=1 {more}", old.reactor))
    old.advance(1 if has_fingerprints else RELIST_SECONDS + 1)
    assert dict(mapping) == {"db": b"new", "same": b"1"}
    assert {key for change in changes[1:] for key in change.keys} == {"db", "gone"}
    old.advance(30)
    assert mapping.is_connected and mapping.staleness < 12
    old.run(mapping.close())


def test_a_replacement_between_listing_and_watching_is_noticed():
    old = filled("db=old")
    new = filled("db=new", old.reactor)

    def decode(value):
        replace(old, new)
        return value

    mapping = old.run(old.client().watched_mapping("/", decode=decode).start())
    old.advance(1)
    assert dict(mapping) == {"db": b"new"}
    old.run(mapping.close())


def test_a_failover_causes_no_flood_of_listings(has_fingerprints, monkeypatch):
    cluster, changes, listings = filled("db=old"), [], Counter()
    client = cluster.client()
    for _ in range(30):
        cluster.run(client.watched_mapping("/", on_change=changes.append).start())
    pages = type(client).pages

    def counted(*arguments, **options):
        listings[int(cluster.reactor.seconds())] += 1
        return pages(*arguments, **options)

    monkeypatch.setattr(type(client), "pages", counted)
    cluster.members[1].stop()
    cluster.advance(3 * RELIST_SECONDS)
    assert listings.total() == (0 if has_fingerprints else 30)
    assert max(listings.values(), default=0) < 10
    assert len(changes) == 30
    cluster.run(client.close())


def test_a_watch_does_not_resume_in_another_history(has_fingerprints):
    old = filled("a=1 a=2")
    watch = old.run(old.client().watch().__aenter__())
    replace(old, filled("b=1 b=2 b=3" if has_fingerprints else "b=1", old.reactor))
    for _ in range(2):
        with pytest.raises(Compacted, match="another cluster"):
            old.run(watch.next_revision())


def test_a_future_revision_from_the_caller_is_a_bad_request():
    cluster = FakeCluster()
    with pytest.raises(BadRequest):
        cluster.run(cluster.client().watch(since=9).next_revision())


def test_a_registration_spares_another_value_at_its_own_revision():
    old = FakeCluster()
    client = old.client()
    old.run(client.registration("/name", "ours", ttl=3).start())
    replace(old, filled("name=theirs", old.reactor))
    old.advance(10)
    assert old.run(client.get("/name")).value == b"theirs"
    old.run(client.close())
