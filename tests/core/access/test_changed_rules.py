"""Whatever was cached, a member responds as one that never had other rules."""

from itertools import permutations

import pytest

from tests.core.access.basic_header import basic
from tests.support.access_files import Guarded, access
from tests.support.local_database import Conversation, Server

RULES = [
    access(secret_of={"reader": "one"}),
    access(secret_of={"reader": "two"}),
    access(secret_of={"writer": "one"}),
    access('"reader"', secret_of={}),
    None,
]
HEADERS = [
    b"",
    *(
        b"Authorization: %s\r\n" % basic(*shown)
        for shown in (("reader", "one"), ("reader", "two"), ("writer", "one"))
    ),
]


def member(rules):
    guard = Guarded().guard
    talk = Conversation(Server(guard=guard).site())
    guard.replace(rules)
    return guard, talk


def statuses(talk):
    """Each request is sent again, when the caches have it."""
    for header in HEADERS * 3:
        for method in (b"GET", b"DELETE"):
            talk.say(b"%s /app/k HTTP/1.1\r\nHost: n\r\n%s\r\n" % (method, header))
    found = [reply.status for reply in talk.replies()]
    assert len(found) == 6 * len(HEADERS)
    return found


@pytest.mark.slow
def test_from_any_rules_to_any_others():
    fresh = [statuses(member(rules)[1]) for rules in RULES]
    for before, after in permutations(range(len(RULES)), 2):
        guard, talk = member(RULES[before])
        earlier = statuses(talk)
        guard.replace(RULES[after])
        assert statuses(talk) == fresh[after] != earlier
