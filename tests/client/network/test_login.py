"""A client follows the file of its password or token."""

import os

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.client import Unauthorized
from kvdb.client.network.login import SECRET_CHANGE_SECONDS
from kvdb.client.settings import Clock
from kvdb.client.testing import FakeCluster
from kvdb.common.saved_text import read_secret_file
from kvdb.core.access.guard import Guard
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.tools.cli.runtime.command_client import CommandClient
from tests.support.access_files import Beside, cheap
from tests.support.accounts import enable_accounts


class Member:
    """A member with accounts, and a client whose profile has root's password file."""

    def __init__(self, directory):
        self.cluster = cluster = FakeCluster(1)
        self.reactor, self.run = cluster.reactor, cluster.run
        member = cluster.members[1]
        self.database = database = member._database
        guard = Guard(
            None,
            self.reactor,
            Beside().run,
            os.urandom,
            revoked=member.watches.end_refused,
        )
        member.site = make_site(database, self.reactor, RestSettings(), guard=guard)
        enable_accounts(database, {})
        self.file = directory / "password"
        self.file.write_text("root\n")
        profile = directory / "profile.toml"
        profile.write_text(
            f'endpoints = "{member.url}"\nuser = "root"\npassword-file = "password"\n'
        )
        self.client = cluster.client(profile=profile)

    def change_password(self, file_after=None):
        """Change the password, and its file so many seconds later, as a shell does."""
        secret = cheap(b"new").encode()
        self.database.write(
            ChangeAccounts(AccountChange.SET_SECRET, b"root", secret=secret)
        )
        if file_after is not None:
            self.file.write_text("")
            self.reactor.callLater(file_after, self.file.write_text, "new\n")

    def seconds_to_refuse(self):
        begun = self.reactor.seconds()
        with pytest.raises(Unauthorized):
            self.run(self.client.put("/k", ""))
        return self.reactor.seconds() - begun


@pytest.fixture
def member(tmp_path):
    return Member(tmp_path)


@pytest.mark.parametrize("delay", [0, 2])
def test_a_lock_and_a_watch_outlast_a_change_of_password(member, delay):
    client = member.client

    async def hold():
        async with client.lock("/l", ttl=6) as lock, client.watch(key="/k") as watch:
            event = Deferred.fromCoroutine(watch.__anext__())
            member.change_password(file_after=delay)
            await deferLater(member.reactor, 30)
            assert not lock.lease.is_lost
            assert await client.put("/k", "") == (await event).revision

    member.run(hold())


def test_a_request_to_one_member_uses_the_new_password(member):
    member.change_password()
    member.file.write_text("new")
    assert member.run(member.client.status()).id == 1


def test_a_password_that_has_never_worked_is_refused_at_once(member):
    member.change_password()
    assert member.seconds_to_refuse() < 1


@pytest.mark.parametrize("content", [b"root", b"wrong", b"", b"\xff", "gone", "pipe"])
def test_calls_wait_only_once_for_a_file_without_the_new_password(member, content):
    member.run(member.client.put("/k", ""))
    member.change_password()
    member.file.unlink()
    if content == "pipe":
        os.mkfifo(member.file)
    elif content != "gone":
        member.file.write_bytes(content)
    assert 1 < member.seconds_to_refuse() < SECRET_CHANGE_SECONDS + 1
    assert member.seconds_to_refuse() < 1
    member.file.unlink(missing_ok=True)
    member.file.write_text("new")
    assert member.run(member.client.put("/k", ""))


def test_a_watch_ends_if_the_file_keeps_the_old_password(member):
    async def watch():
        async with member.client.watch(key="/k") as events:
            member.change_password()
            await anext(events)

    with pytest.raises(Unauthorized):
        member.run(watch())


def test_only_a_long_command_follows_the_file(member):
    login = {"user": "root", "password": read_secret_file(member.file)}
    assert CommandClient(member.reactor, "a", **login)._calls.login is not None
    assert CommandClient(Clock(), "a", **login)._calls.login is None
