"""`user`, `role` and `auth` against the handlers of a member."""

import io
import json
import os
import sys

import pytest
from twisted.internet.defer import fail

from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.client.testing import FakeCluster
from kvdb.core.access import secrets
from kvdb.core.access.guard import Guard
from kvdb.core.database import OutcomeUnknown
from kvdb.core.store.access import accounts
from kvdb.tools.cli.main import StandardStreams, perform, read
from tests.support.access_files import Beside, access


class Operator:
    """Runs commands against a member with access control."""

    def __init__(self, monkeypatch, rules=None):
        monkeypatch.setattr(secrets, "LOG_N", 10)
        self.monkeypatch = monkeypatch
        self.cluster = cluster = FakeCluster(1)
        member = cluster.members[1]
        guard = Guard(
            rules, cluster.reactor, Beside().run, os.urandom, revoked=lambda why: None
        )
        self.database = member._database
        member.site = make_site(
            self.database, cluster.reactor, RestSettings(), guard=guard
        )
        self.login = {}

    def run(self, line, typed=b""):
        """Return the exit status; `out` and `error` have what was printed."""
        self.monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(typed)))
        out, errors = io.BytesIO(), io.StringIO()
        streams = StandardStreams(io.BytesIO(), out, errors, False)
        status = read(line.split(" "), streams)
        if not isinstance(status, int):
            client = self.cluster.client(**self.login)
            work = perform(status, self.cluster.reactor, streams, lambda *_: client)
            status = self.cluster.run(work)
        self.out, self.error = out.getvalue().decode(), errors.getvalue()
        return status

    def json(self, line):
        assert self.run(f"{line} --json") == 0, self.error
        return [json.loads(one) for one in self.out.splitlines()]

    def become(self, user, password):
        self.login = {"user": user, "password": password}


@pytest.fixture
def operator(monkeypatch):
    return Operator(monkeypatch)


@pytest.fixture
def root(operator):
    assert operator.run("user add root --role root", b"apple\n") == 0
    assert "auth enable" in operator.error
    assert operator.run("auth enable") == 0
    operator.become("root", "apple")
    assert operator.run("role add app") == 0
    return operator


def test_only_root_replaces_the_signing_key(root):
    assert root.json("auth rotate-key") == [{"rotated": True}]
    assert root.json("auth status")[0]["enabled"]
    assert root.run("user add ann", b"pear\n") == 0
    root.become("ann", "pear")
    assert root.run("auth rotate-key") == 5
    root.become("root", "apple")
    assert root.run("auth disable") == 0
    assert root.run("auth rotate-key") == 4
    assert not root.json("auth status")[0]["enabled"]


def test_a_new_user_has_the_permissions_of_its_role(root):
    assert root.run("role grant app readwrite /app/") == 0
    assert root.run("user add ann --role app --generate") == 0
    password = root.out.strip()
    assert root.json("user list") == [{"user": "ann"}, {"user": "root"}]
    assert root.json("role list") == [{"role": "app"}, {"role": "root"}]
    root.become("ann", password)
    assert root.json("user get ann") == [{"user": "ann", "roles": ["app"]}]
    lines = ("put /app/k v", "put /app v", "user list", "auth disable")
    assert [root.run(line) for line in lines] == [0, 5, 5, 5]
    for take, give in (
        ("user revoke-role ann app", "user grant-role ann app"),
        ("role revoke app /app/", "role grant app read /app/"),
    ):
        for line, status in ((take, 5), (give, 0)):
            root.become("root", "apple")
            assert root.run(line) == 0
            root.become("ann", password)
            assert root.run("get /app/k") == status


def test_a_narrow_role_learns_the_revision_that_undoes_its_import(root, tmp_path):
    (tmp_path / "a.env").write_text("A=1")
    assert root.run("role grant app readwrite /A --exact") == 0
    assert root.run("user add ann --role app", b"pear\n") == 0
    root.become("ann", "pear")
    revision = root.cluster.store.revision
    assert root.json(f"import {tmp_path}/a.env")[0]["undo_revision"] == revision


def test_all_takes_the_place_of_the_prefix(root):
    assert root.run("role grant app read") == 2
    assert root.json("role grant app read --all")[0]["prefix"] == ""


@pytest.mark.parametrize(
    ("keys", "fields", "text"),
    [
        ("/a/", {"prefix": "/a/"}, "the prefix /a/"),
        ("", {"prefix": ""}, "all keys"),
        ("/a --exact", {"key": "/a"}, "the key /a"),
        ("/a --end /c", {"start": "/a", "end": "/c"}, "the keys from /a to before /c"),
        ("/a --end=", {"start": "/a", "end": None}, "the keys from /a on"),
    ],
)
def test_ranges(root, keys, fields, text):
    grant = f"role grant app read {keys}"
    needs_all = keys in ("", "/a --end=")
    assert root.run(grant if needs_all else f"{grant} --all") == 2
    assert "--all" in root.error
    assert root.json("role get app")[0]["permissions"] == []
    assert root.run(f"{grant} --all" if needs_all else grant) == 0
    assert root.json("role get app")[0]["permissions"] == [
        {"permission": "read", **fields}
    ]
    assert root.run("role get app") == 0
    assert root.out.endswith(f"  {text}\n")
    assert root.run(f"role revoke app {keys}") == 0
    assert root.json("role get app")[0]["permissions"] == []


@pytest.mark.parametrize(
    ("line", "status", "text"),
    [
        ("user get x", 1, "there is no user 'x'"),
        ("user delete x", 1, "there is no user 'x'"),
        ("user passwd x --generate", 1, "there is no user 'x'"),
        ("user add x --generate --role y", 1, "there is no role 'y'"),
        ("user revoke-role root app", 1, "does not have the role 'app'"),
        ("role delete x", 1, "there is no role 'x'"),
        ("role revoke app /x", 1, "no permission for exactly these keys"),
        ("user add root --generate", 4, "exists already"),
        ("role add app", 4, "exists already"),
        ("user delete root", 4, "must remain"),
        ("user add x", 2, "use --generate"),
        ("user add a:b --generate", 2, "colon"),
        ("user add \udcff --generate", 2, "UTF-8"),
        ("user add x --generate --no-password", 2, "cannot be combined"),
        ("role grant root read /x", 2, "every permission"),
        ("role grant app read /b --end /a", 2, "must come after"),
    ],
)
def test_errors_change_nothing(root, line, status, text):
    before = root.database.store.accounts.state.revision
    assert (root.run(line), root.out) == (status, "")
    assert text in root.error
    assert root.database.store.accounts.state.revision == before


def test_passwords(root):
    assert root.run("user add machine --no-password") == 0
    assert root.run("user passwd machine", b"pear") == 4
    assert "without a password" in root.error
    assert root.run("user passwd root", "péar\r\n".encode()) == 0
    assert "your own password" in root.error
    assert root.run("user list") == 5
    root.become("root", "péar")
    assert root.run("user delete machine") == 0


def test_a_user_without_a_password_gets_none_while_accounts_are_disabled(operator):
    assert operator.run("user add machine --no-password") == 0
    assert operator.run("user passwd machine --generate") == 4
    assert "'machine' was added without a password" in operator.error
    assert not operator.out


def test_disabling_adds_no_role_without_initial_accounts(root):
    accounts = root.database.store.accounts
    revision = accounts.state.revision
    assert root.run("auth disable") == 0
    assert (list(accounts.roles), accounts.state.revision) == ([b"app"], revision + 1)


def test_enabling_and_disabling(operator):
    assert operator.run("auth enable") == 4
    assert "user add root --role root" in operator.error
    [added] = operator.json("user add root --role root --generate")
    assert operator.json("auth enable") == [{"enabled": True, "access_file": False}]
    assert operator.run("user list") == 5
    assert operator.json("auth status")[0]["enabled"]
    operator.become("root", added["password"])
    assert operator.run("auth disable") == 0
    assert not operator.json("auth status")[0]["enabled"]
    assert operator.json("role list") == [{"role": "root"}]


def test_a_member_with_an_access_file(monkeypatch):
    operator = Operator(monkeypatch, access())
    for line in ("user add x --generate", "role get root", "auth enable"):
        assert operator.run(line) == 4
        assert "kvdbctl user hash" in operator.error
    assert operator.json("auth status") == [{"enabled": True, "access_file": True}]


def test_a_change_of_unknown_outcome_is_not_repeated(root, monkeypatch):
    proposed = []

    def write(self, command):
        proposed.append(command)
        return fail(OutcomeUnknown("not confirmed"))

    monkeypatch.setattr(type(root.database), "write", write)
    assert (root.run("role delete app"), len(proposed)) == (7, 1)


def test_the_limit_on_roles(root, monkeypatch):
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 1)
    assert root.run("role add more") == 4
    assert "limit" in root.error
