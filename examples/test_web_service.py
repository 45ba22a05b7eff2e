"""
Tests of `web_service.py` with kvdb's pytest fixtures, as a model for your own.  Copy
both files into your project, install `pytest`, `fastapi` and `httpx2`, and run pytest.
"""

import asyncio
import time
from collections.abc import Callable

import pytest
from fastapi.testclient import TestClient
from pydantic import ValidationError
from web_service import app, every

from kvdb.client.aio import Client
from kvdb.testing import Member


@pytest.fixture
def kvdb(kvdb_member: Member, monkeypatch: pytest.MonkeyPatch) -> Member:
    """Return a new member, to which the service will connect."""
    monkeypatch.setenv("KVDB_ENDPOINTS", kvdb_member.url)
    return kvdb_member


def wait_until(is_true: Callable[[], object]) -> None:
    """Wait for a change to reach the service, which it does after a short delay."""
    deadline = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < deadline, "the change has not arrived"
        time.sleep(0.02)


def test_a_bad_edit_keeps_the_last_valid_settings(kvdb: Member) -> None:
    """A typo changes nothing, and the health endpoint shows it."""
    kvdb.client().put("/shop/settings/is_open", "true\n")
    with TestClient(app) as http:
        kvdb.client().put("/shop/settings/is_open", "ture")
        wait_until(lambda: not http.get("/health").json()["settings_are_valid"])
        assert http.get("/").json() == {"greeting": "hello", "is_open": True}

        kvdb.client().put("/shop/settings/is_open", "false")
        wait_until(lambda: http.get("/health").json()["settings_are_valid"])
        assert not http.get("/").json()["is_open"]


def test_invalid_settings_prevent_the_start(kvdb: Member) -> None:
    """The error names the key."""
    kvdb.client().put("/shop/settings/requests_per_minute", "0")
    with pytest.raises(ValidationError, match="requests_per_minute"), TestClient(app):
        pass


def test_the_shared_limit_refuses_requests_unless_kvdb_hangs(
    kvdb: Member, caplog: pytest.LogCaptureFixture
) -> None:
    """Without kvdb, requests pass, and the log says so once."""
    kvdb.client().put("/shop/settings/requests_per_minute", "100000")
    for minute in range(5):  # other processes have used up the limit
        key = f"/shop/rate/{int(time.time() // 60) + minute}/testclient"
        kvdb.client().put(key, "100000")
    with TestClient(app) as http:
        wait_until(lambda: http.get("/").status_code == 429)
        kvdb.pause()
        for path in ("/", "/", "/", "/health"):
            assert http.get(path).status_code == 200
        kvdb.resume()
        wait_until(lambda: http.get("/").status_code == 429)
    assert caplog.text.count("without a shared rate limit") == 1


def test_a_burst_is_limited_even_while_kvdb_hangs(kvdb: Member) -> None:
    """The process counts by itself too.  The burst may fall into two minutes."""
    kvdb.client().put("/shop/settings/requests_per_minute", "3")
    with TestClient(app) as http:
        kvdb.pause()
        statuses = [http.get("/").status_code for _ in range(20)]
        assert 3 <= statuses.count(200) <= 6
        kvdb.resume()


def test_no_period_runs_twice(kvdb: Member) -> None:
    """Three schedules compete for each second."""
    periods: list[int] = []

    async def compete() -> None:
        stop = asyncio.Event()

        async def job(period: int) -> None:
            periods.append(period)
            if len(periods) == 3:
                stop.set()

        async with Client() as client:
            await asyncio.gather(*(every(client, "j", 1, job, stop) for _ in range(3)))

    asyncio.run(compete())
    assert len(set(periods)) == len(periods) >= 3
