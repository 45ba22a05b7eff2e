"""The status warns of pools that are nearly full."""

from __future__ import annotations

import pytest

from kvdb.api.rest.pool_warnings import pool_warnings
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse
from tests.support.shell import Shell


def test_status_warns_from_four_fifths_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvdb.core.store.leases.MAX_LEASES", 5)
    shell = Shell()
    for _ in range(4):
        assert b"the pool" not in shell.run("status")[1]
        shell.run("lease", "create", "30")
    status, out = shell.run("status")
    assert status == 0
    assert b"warning, member 1: the pool leases is 80% full (4 of 5)" in out
    assert b"kvdbctl lease list --without-keys" in out


def test_a_pool_without_room_for_anything_is_no_warning() -> None:
    assert list(pool_warnings({Limit.CONNECTIONS: PoolUse(0, 0)})) == []
