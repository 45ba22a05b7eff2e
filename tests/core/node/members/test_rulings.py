"""The table of rulings, row by row."""

import pytest
from attrs import evolve

from kvdb.core.node.members.rulings import CASES, Facts, case_of
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.rejoining import RejoinRequest, Ruling
from kvdb.core.store.commands import Member
from kvdb.core.store.membership.replacements import Replacement

URL, CLUSTER, INSTANCE = "http://db3:1", 7, 5
VOTER = Member(3, URL, instance_id=INSTANCE)
RECORD = Replacement(url=URL, replica=False, instance_id=INSTANCE, time_ms=0, count=1)


def asks(node=3, instance=INSTANCE, cluster=CLUSTER, has_data=True, **details):
    identity = MemberIdentity(node, instance, cluster, URL)
    return {"request": RejoinRequest(identity=identity, has_data=has_data, **details)}


def empty(cluster=CLUSTER, **details):
    return asks(node=0, instance=99, cluster=cluster, has_data=False, **details)


OLDER_COPY = Facts(
    **asks(),
    cluster_id=CLUSTER,
    has_own_data=True,
    is_current=True,
    is_abandoned=False,
    knows_removal=False,
    is_recognized=False,
    member=VOTER,
    known_instance=INSTANCE,
    replacements=(),
)
UNMET = {"member": Member(3, URL), "known_instance": 0}
VACANT = {
    "member": Member(4, URL, learner=True),
    "known_instance": 0,
    "replacements": [evolve(RECORD, successor=4)],
}
REPLACED = VACANT | {"member": Member(4, URL, instance_id=6), "known_instance": 6}

ROWS = [
    ("abandoned", Ruling.AS_USUAL, {"is_abandoned": True, "has_own_data": False}),
    ("no data to judge by", Ruling.UNKNOWN, {"has_own_data": False}),
    ("conflict", Ruling.AS_USUAL, asks(has_conflict=True, ticket=1) | VACANT),
    ("unknown removal", Ruling.UNKNOWN, asks(is_removed=True)),
    (
        "unknown removal",
        Ruling.UNKNOWN,
        asks(is_removed=True, cluster=8) | {"knows_removal": True},
    ),
    ("intact", Ruling.AS_USUAL, {"is_recognized": True}),
    (
        "intact",
        Ruling.AS_USUAL,
        asks(has_data=False, ticket=1) | {"is_recognized": True},
    ),
    (
        "perhaps unrecorded",
        Ruling.UNKNOWN,
        asks(instance=6, ticket=1) | {"is_current": False},
    ),
    ("unrecorded", Ruling.AS_USUAL, asks(instance=6, ticket=1)),
    ("unrecorded", Ruling.AS_USUAL, asks(instance=6) | {"is_current": False}),
    ("unrecorded", Ruling.AS_USUAL, asks(store_instance_id=6) | VACANT),
    ("unrecorded", Ruling.AS_USUAL, asks(instance=0)),
    ("successor due", Ruling.LOST, {"member": None, "replacements": [RECORD]}),
    ("no member", Ruling.AS_USUAL, empty() | {"member": None}),
    ("no member", Ruling.AS_USUAL, VACANT | {"member": None}),
    ("late founder", Ruling.AS_USUAL, empty() | UNMET),
    ("late founder", Ruling.AS_USUAL, empty(cluster=0) | UNMET),
    ("just joined", Ruling.AS_USUAL, asks(4, 99, has_data=False) | VACANT),
    ("vacant", Ruling.JOIN, VACANT),
    ("vacant", Ruling.JOIN, empty() | VACANT),
    ("vacant", Ruling.JOIN, empty() | VACANT | {"known_instance": 99}),
    ("vacant", Ruling.JOIN, asks(is_removed=True) | VACANT | {"knows_removal": True}),
    ("lost", Ruling.LOST, {}),
    ("lost", Ruling.LOST, empty()),
    ("lost", Ruling.LOST, asks(ticket=1) | {"is_recognized": True}),
    ("lost", Ruling.LOST, REPLACED),
    ("lost", Ruling.LOST, empty() | VACANT | {"known_instance": 6}),
    ("lost", Ruling.LOST, empty(cluster=8) | UNMET),
]


@pytest.mark.parametrize(("name", "ruling", "changes"), ROWS)
def test_a_row(name, ruling, changes):
    case = case_of(evolve(OLDER_COPY, **changes))
    assert (case.name, case.ruling) == (name, ruling)


def test_every_case_has_a_row():
    assert [case.name for case in CASES] == list(dict.fromkeys(row[0] for row in ROWS))
