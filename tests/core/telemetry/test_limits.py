"""Limits that are hit are counted and logged."""

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from kvdb.api.http.responses import problem_of
from kvdb.core.database import Unavailable
from kvdb.core.telemetry.limits import Limit, LimitHits
from kvdb.core.telemetry.rate_limited_log import INTERVAL_SECONDS


def test_every_hit_is_counted_and_each_limit_is_logged_once_in_an_interval():
    clock = Clock()
    hits = LimitHits(clock)
    with capturedLogs() as events:
        for limit in (Limit.WATCHES, Limit.WATCHES, None, Limit.BACKUPS):
            hits.hit(limit)
        clock.advance(INTERVAL_SECONDS)
        hits.hit(Limit.WATCHES)
    assert hits.counts == {Limit.WATCHES: 3, Limit.BACKUPS: 1}
    watches = f"{Limit.WATCHES.value} (limit watches)"
    assert [formatEvent(event) for event in events] == [
        watches,
        f"{Limit.BACKUPS.value} (limit backups)",
        f"{watches} (1 more of this kind were not logged)",
    ]


def test_members_in_one_process_count_separately():
    one, other = LimitHits(Clock()), LimitHits(Clock())
    one.hit(Limit.LEASES)
    assert not other.counts


def test_an_error_keeps_its_limit_until_it_is_a_response():
    error = Unavailable("too many", limit=Limit.WAITING_READS)
    assert problem_of(error.again()).limit is Limit.WAITING_READS
