"""A member votes only for a candidate whose log is as up to date as its own."""

import pytest

from tests.core.raft.group import Group


@pytest.mark.parametrize(
    ("later_terms", "more_entries", "is_up_to_date"),
    [(0, 0, True), (0, -1, False), (1, -1, True), (-1, 5, False)],
)
def test_the_last_term_counts_before_the_length(
    later_terms, more_entries, is_up_to_date
):
    group = Group(3)
    group.elect(1)
    group.up[1].transfer_leadership(2)
    group.settle()
    log = group.up[3].raft.log
    index, term = log.last_index() + more_entries, log.last_term() + later_terms
    assert log.is_up_to_date(index, term) is is_up_to_date
