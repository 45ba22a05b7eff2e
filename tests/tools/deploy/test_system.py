"""The real operating system, which the tests of `install` replace with a fake."""

import math
import os
import pwd
import socket
import sys

import pytest

from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.system import System


def test_a_program_runs_to_its_end(tmp_path):
    made = tmp_path / "made"
    System().run(sys.executable, "-c", f"open({str(made)!r}, 'w').close()")
    assert made.exists()


@pytest.mark.parametrize(
    ("code", "reason"),
    [("exit('no such unit.')", "failed: no such unit$"), ("exit(3)", "status 3$")],
)
def test_a_failed_program_is_reported_with_its_reason(code, reason):
    with pytest.raises(DeployError, match=reason):
        System().run(sys.executable, "-c", code)


def test_a_missing_program_is_named(tmp_path):
    with pytest.raises(DeployError, match="systemctl is not installed"):
        System().run(str(tmp_path / "systemctl"))


def test_users_are_looked_up_by_name():
    user = pwd.getpwall()[0]
    assert System().user_ids(user.pw_name) == (user.pw_uid, user.pw_gid)
    assert System().user_ids("no such user") is None
    assert System().is_superuser() == (os.geteuid() == 0)


def test_the_loopback_address_belongs_to_this_machine():
    assert System().own_addresses("127.0.0.1") == ["127.0.0.1"]


def test_a_name_that_cannot_be_resolved_gets_advice(monkeypatch):
    def fail(*args, **options):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with pytest.raises(DeployError, match=r"db1 cannot be resolved.*/etc/hosts"):
        System().own_addresses("db1")


def test_a_program_that_outlasts_its_time_is_ended():
    with pytest.raises(TimeoutError):
        System().run_within(0.01, "sleep", "60")


@pytest.mark.parametrize("seconds", [None, 60, 1e12, math.inf])
def test_any_longer_time_lets_a_program_finish(seconds):
    assert System().run_within(seconds, "echo", "a b") == "a b\n"
