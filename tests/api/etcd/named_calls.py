"""Calls the methods of etcd's API by their short names."""

from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.errors import error_of
from kvdb.api.etcd.messages import METHODS
from kvdb.core.store.commands import Put
from tests.api.etcd.calling import Stream
from tests.api.etcd.guarded_member import Member
from tests.api.etcd.rights import BY_NAME

ALL = {"key": b"\0", "range_end": b"\0"}


def call(member, name, *requests):
    method, made = METHODS[BY_NAME[name]], Stream()
    service = member.services[method.name]
    requests = [method.request(**one) for one in requests]
    if method.server_streaming:
        stream = service(made, Caller({}))
        for request in requests:
            stream.received(request)
    else:
        done = call_unary(service, *requests, Caller({}))
        done.addCallbacks(made.send, lambda failure: made.fail(error_of(failure)))
    member.server.clock.pump([0.01] * 5)
    parse = method.response.FromString
    made.sent[:] = [parse(x) if isinstance(x, bytes) else x for x in made.sent]
    return made


def with_keys(count):
    member = Member()
    for number in range(count):
        member.database.write(Put(b"%05d" % number, b"v"))
    return member
