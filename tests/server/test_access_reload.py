"""The access file may be large, and is therefore reloaded outside the reactor."""

import json

import pytest

from kvdb.core.access.rules import MAX_USERS
from kvdb.core.tls.reload import (
    MAX_ACCESS_FILE_BYTES,
    RELOAD_SECONDS,
    InvalidFile,
    RealFiles,
)
from kvdb.server import security as security_module
from kvdb.server.security import load_access
from tests.server.machine import Machine, security
from tests.support.access_files import Beside, cheap

SECRET = cheap(b"apple")


def with_user(name):
    return f'[users.{name}]\nsecret = "{SECRET}"\n'.encode()


class Reloading:
    """A member whose thread works only when the test lets it."""

    def __init__(self):
        self.thread = Beside(at_once=False)
        self.machine = Machine()
        self.machine.in_thread = self.thread.run
        self.machine.held.put("access", with_user("first"))
        self.security = security(self.machine, access_file="access")

    def save(self, data):
        self.machine.held.put("access", data)
        self.machine.reactor.advance(RELOAD_SECONDS)

    @property
    def users(self):
        return list(self.security.guard.access.users)


@pytest.fixture
def member():
    made = Reloading()
    yield made
    made.security.stopService()
    made.machine.close()


def test_the_file_is_parsed_in_a_thread(member, monkeypatch):
    parsed = []
    parse = security_module.parse_access
    monkeypatch.setattr(
        security_module, "parse_access", lambda data: parsed.append(data) or parse(data)
    )
    member.save(with_user("second"))
    assert (len(parsed), member.users) == (0, ["first"])
    member.thread.work()
    assert (len(parsed), member.users) == (1, ["second"])


def test_a_change_during_a_reload_is_loaded_after_it(member):
    member.save(with_user("second"))
    [(load, done)] = member.thread.waiting
    loaded = load()
    member.save(with_user("third"))
    assert len(member.thread.waiting) == 1
    member.thread.waiting.clear()
    done.callback(loaded)
    assert member.users == ["second"]
    member.machine.reactor.advance(RELOAD_SECONDS)
    member.thread.work()
    assert member.users == ["third"]


def test_signals_during_a_reload_cause_one_more(member):
    for _ in range(5):
        member.machine.hang_up()
    for _ in range(5):
        member.thread.work()
    assert member.thread.done == 2


@pytest.mark.logs_errors
def test_reloading_goes_on_after_an_unexpected_error(member):
    member.save(with_user("second"))
    _, done = member.thread.waiting.pop()
    done.errback(MemoryError())
    assert member.users == ["first"]
    member.save(with_user("third"))
    member.thread.work()
    assert member.users == ["third"]


def test_the_most_users_fit_with_the_longest_names(tmp_path):
    roles = {name * 64: {} for name in "abc"}
    user = {"secret": SECRET, "roles": list(roles)}
    users = {f"{number:064}": user for number in range(MAX_USERS)}
    path = tmp_path / "access.json"
    path.write_text(json.dumps({"roles": roles, "users": users}, indent=4))
    assert len(load_access(RealFiles(), str(path)).users) == MAX_USERS


def test_a_longer_file_is_refused(tmp_path):
    path = tmp_path / "access.toml"
    path.write_bytes(b"#" * (MAX_ACCESS_FILE_BYTES + 1))
    with pytest.raises(InvalidFile, match=f"longer than {MAX_ACCESS_FILE_BYTES} bytes"):
        load_access(RealFiles(), str(path))
