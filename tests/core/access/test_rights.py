"""Which principals meet which needs."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from kvdb.common.key_range import (
    ALL_KEYS,
    KeyRange,
    covers,
    merged,
    one_key,
    with_prefix,
)
from kvdb.core.access.rights import ADMIN, ANY_ROLE, reads, writes
from kvdb.core.access.rules import UNRESTRICTED, Principal

low = st.sampled_from([b"", b"\0", b"a", b"a\0", b"ab", b"b", b"b\xff", b"c"])
ranges = st.one_of(
    low.map(one_key),
    low.map(with_prefix),
    st.builds(KeyRange, low, st.one_of(st.none(), low)),
)


def test_prefixes_and_ranges_add_up() -> None:
    user = Principal(
        "ann", (b"/a/",), (), read_ranges=(one_key(b"/x"), KeyRange(b"/a0", b"/b"))
    )
    for keys, allowed in (
        (one_key(b"/a/1"), True),
        (one_key(b"/x"), True),
        (one_key(b"/x\0"), False),
        (with_prefix(b"/a/"), True),
        (KeyRange(b"/a/", b"/b"), True),  # both together
        (KeyRange(b"/a/", b"/b\0"), False),
        (with_prefix(b"/x"), False),
        (ALL_KEYS, False),
    ):
        assert reads(keys).is_met_by(user) is allowed, keys
        assert not writes(keys).is_met_by(user)


def test_without_restrictions_all_needs_are_met() -> None:
    for need in (reads(ALL_KEYS), writes(ALL_KEYS), writes(one_key(b"k")), ADMIN):
        assert need.is_met_by(UNRESTRICTED)


def test_a_range_is_a_role() -> None:
    assert ANY_ROLE.is_met_by(Principal(None, write_ranges=(one_key(b"k"),)))
    assert not ANY_ROLE.is_met_by(Principal(None))


def test_needs_name_their_keys() -> None:
    assert str(reads(one_key(b"/k"))) == '"read" on /k'
    assert str(writes(with_prefix(b"/k"))) == '"write" on /k'
    assert str(reads(KeyRange(b"/k", None))) == '"read" on /k and later keys'


@given(st.lists(ranges, max_size=4), ranges)
def test_covers(granted: list[KeyRange], wanted: KeyRange) -> None:
    """Held against single keys, which include all that could make a difference."""
    bounds = {b"", *(one.low for one in (*granted, wanted))}
    bounds |= {one.high for one in (*granted, wanted) if one.high is not None}
    tried = [key for key in bounds | {b"zz"} if key in wanted]
    if tried:  # else it is empty
        every = all(any(key in one for one in granted) for key in tried)
        assert covers(merged(granted), wanted) is every
