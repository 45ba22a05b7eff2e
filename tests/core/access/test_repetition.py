"""What occurs more than once in an access file: names, and lists of roles."""

import json

import pytest
from attrs import evolve

from kvdb.common.key_range import with_prefix
from kvdb.core.access.rules import Principal, parse_access
from tests.support.access_files import cheap

SECRET = cheap(b"apple")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("ann", '{"users": {"ann": {"secret": "S"}, "ann": {"secret": "S"}}}'),
        ("app", '{"roles": {"app": {}, "app": {"admin": true}}}'),
        ("admin", '{"roles": {"app": {"admin": false, "admin": true}}}'),
        ("users", '{"users": {"ann": {"secret": "S"}}, "users": {}}'),
    ],
)
def test_a_name_that_occurs_twice_is_refused(name, text):
    with pytest.raises(ValueError, match=f'^the name "{name}" occurs twice'):
        parse_access(text.replace("S", SECRET).encode())


def test_users_with_the_same_roles_share_their_ranges():
    roles = {"a": {"read": ["/a/"], "write": ["/w/"]}, "b": {"read": ["/b/"]}}
    given = {"ann": ["a"], "bob": ["a"], "eve": ["a", "b"]}
    users = {name: {"secret": SECRET, "roles": given[name]} for name in given}
    access = parse_access(json.dumps({"roles": roles, "users": users}).encode())
    ann, bob, eve = (access.users[name].principal for name in given)
    assert bob == Principal("bob", (b"/a/",), (b"/w/",))
    assert ann.readable is bob.readable
    assert ann.writable is bob.writable
    assert ann.readable == [with_prefix(b"/a/")]
    assert eve.readable == [with_prefix(b"/a/"), with_prefix(b"/b/")]
    assert evolve(ann, read=()).readable == []
