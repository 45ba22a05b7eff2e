"""Sends the same bytes to a server with the fast path, and to one without it."""

import re
from random import Random

from attrs import evolve

from kvdb.api.rest.context import RestSettings
from tests.support.local_database import Server, undated

SMALL = RestSettings(max_key_bytes=16, max_value_bytes=8)

_HEADERS = re.compile(rb"(HTTP/1\.[01] \d{3} [^\r]*\r\n)((?:[^\r]+\r\n)+)")


def comparable(responses):
    """`responses` without their dates, and with the headers of each in order."""
    return _HEADERS.sub(
        lambda found: found[1] + b"".join(sorted(found[2].splitlines(keepends=True))),
        undated(responses),
    )


def converse(pieces, settings=SMALL, failure=None):
    """
    Send `pieces` on one connection.  Return the responses, whether the server closed
    the connection, and the outcomes of all writes.
    """
    server = Server(settings)
    server.database.failure = failure
    server.database.random = Random(1)  # for the ids of leases
    talk = server.connect()
    talk.transport.unregisterProducer = lambda: None  # it may be called twice
    for piece in pieces:
        if not talk.transport.disconnecting:
            talk.say(piece)
            server.clock.pump([0] * 3)
    said, is_closed = talk.transport.value(), bool(talk.transport.disconnecting)
    talk.hang_up()
    return comparable(said), is_closed, server.database.outcomes


def assert_same(pieces, settings=SMALL, failure=None):
    """Check that both paths react alike to `pieces`, and return their responses."""
    fast = converse(pieces, settings, failure)
    slow = converse(pieces, evolve(settings, has_fast_path=False), failure)
    assert fast == slow, (pieces, fast, slow)
    return fast[0]
