"""Members compare the meaning of their access files."""

import json

import pytest

from kvdb.core.access.digest import digest_of
from kvdb.core.access.rules import parse_access
from tests.server.nodes import Nodes
from tests.support.access_files import cheap
from tests.support.timeouts import timed

SECRET = cheap(b"apple")
FILE = f"""
[roles.app]
read = ["/a/", "/b/"]
[users.ann]
secret = "{SECRET}"
roles = ["app"]
[users.bob]
secret = "{SECRET}"
"""


def digest(text):
    return digest_of(parse_access(text.encode()))


def test_form_does_not_matter():
    roles = {"x": {"read": ["/b/", "/a/deep"]}, "y": {"read": ["/a/"]}, "unused": {}}
    users = {"bob": {"secret": SECRET}, "ann": {"secret": SECRET, "roles": ["x", "y"]}}
    assert digest(json.dumps({"users": users, "roles": roles})) == digest(FILE)
    assert digest(f"# comment{FILE}".replace("\n", "\r\n")) == digest(FILE)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("read", "write"),
        ("/b/", "/b"),
        ("bob", "eve"),
        ("read =", "admin = true\nread ="),
        ("read =", "metrics = true\nread ="),
        ("[users.ann]", '[anonymous]\nroles = ["app"]\n[users.ann]'),
        (SECRET, cheap(b"pear")),
    ],
)
def test_meaning_matters(old, new):
    assert digest(FILE.replace(old, new, 1)) != digest(FILE)


@timed
async def test_the_status_names_the_members_that_differ(tmp_path):
    nodes = Nodes(tmp_path, 4)
    try:
        for number, text in enumerate(
            (FILE, f"# the same{FILE}", FILE + 'roles = ["app"]'), 1
        ):
            path = tmp_path / f"access{number}"
            path.write_text(text)
            nodes.start(number, f"--access-file={path}")
        nodes.start(4)
        first, last = (nodes.running[n].node_service.node for n in (1, 4))
        await nodes.until(
            lambda: all(n.reports.latest(m) for n in (first, last) for m in range(1, 5))
        )

        def warnings(node):
            found = node.status().warnings
            return [one.partition(", so")[0] for one in found if "access file" in one]

        assert warnings(first) == [
            "member 3 has a different access file",
            "member 4 has no access file",
        ]
        assert warnings(last) == [
            "members 1, 2, 3 have an access file, unlike this one"
        ]
    finally:
        await nodes.end()
