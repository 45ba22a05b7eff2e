"""A member in memory that serves several calls to etcd's API at the same time."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.etcd.calls import call_unary
from kvdb.api.etcd.services.kv import KV
from kvdb.api.etcd.services.range_stream import RangeStream
from kvdb.api.etcd.transactions.txn import Txn
from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.ranges.shared_views import MAX_HELD_VIEWS
from tests.api.etcd.calling import CALLER, Stream, backend_of
from tests.support.local_database import LocalDatabase

QUEUE = {"key": b"lock/", "range_end": b"lock0"}


class BusyClock(Clock):
    """Time passes whenever it is read, so that reads take many turns."""

    def seconds(self):
        self.rightNow += 0.0002
        return self.rightNow


class Member:
    """The services of a member whose calls are in flight together."""

    def __init__(self):
        self.clock = BusyClock()
        self.database = LocalDatabase()
        self.store = self.database.store
        self.backend = backend_of(self.database, self.clock)
        self.kv = KV(self.backend)
        self.txn = Txn(self.kv).txn

    def begin(self, service, request):
        """A list that will contain the call's response or failure."""
        result = []
        call_unary(service, request, CALLER).addBoth(result.append)
        return result

    def turn(self):
        call = self.clock.calls.pop(0)
        call.called = 1
        call.func(*call.args)

    def finish(self):
        while self.clock.calls:
            self.turn()

    def call(self, service, request):
        result = self.begin(service, request)
        self.finish()
        return result[0].value if isinstance(result[0], Failure) else result[0]

    def stream(self, request):
        responses = Stream()
        call = RangeStream(self.kv).range_stream(responses, CALLER)
        call.received(request)
        return responses

    def fill(self, count, value=b""):
        for number in range(count):
            self.database.write(Put(b"lock/%05d" % number, value))

    def add_slow_readers(self, count=MAX_HELD_VIEWS):
        for _ in range(count):
            self.database.write(Put(b"other", b""))
            self.store.open_range().hold()

    def discard_history(self):
        self.database.write(Compact(self.store.revision))
        while self.store.compact_slice(1000):
            pass
