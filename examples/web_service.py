"""
A FastAPI service that takes its settings, a rate limit and a scheduled job from kvdb,
and keeps serving while kvdb is down.  `test_web_service.py` tests it.

Install `fastapi` and `uvicorn`, start kvdb with `make run`, and run::

    export KVDB_ENDPOINTS=127.0.0.1:12380,127.0.0.1:22380,127.0.0.1:32380
    uvicorn --app-dir examples web_service:app

In another terminal, change a setting, and see it arrive::

    kvdbctl put /shop/settings/is_open true
    curl http://127.0.0.1:8000/

On a cluster with authentication, set `KVDB_PROFILE` instead of the endpoints.
"""

import asyncio
import logging
import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Request
from pydantic import BaseModel, ConfigDict, PositiveInt, ValidationError

from kvdb.client import Change, ClientError, Conflict
from kvdb.client.aio import Client

PREFIX = "/shop/"  # the service's role needs readwrite on this, and nothing else
REPORT_SECONDS = int(os.environ.get("REPORT_SECONDS", "10"))

LIMIT_TIMEOUT = 0.25  # the most seconds for which a request waits for kvdb
LIMIT_PAUSE = 1  # seconds after a failure in which no request asks kvdb
MAX_CALLERS = 100_000  # whose requests a process counts by itself in a minute
LOG_PAUSE = 60  # the least seconds between two logged failures of the rate limit
CLAIM_MARGIN = 3600  # seconds for which a claim outlives its period
STALE_SECONDS = 60  # after which the settings no longer count as current
SHUTDOWN_SECONDS = 5  # for a running job to finish

logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")
log = logging.getLogger("shop")


class Settings(BaseModel):
    """Each field is a key below `/shop/settings/`.  A missing key has its default."""

    # Settings may be secrets, which must not reach the log.
    model_config = ConfigDict(frozen=True, hide_input_in_errors=True)

    greeting: str = "hello"
    is_open: bool = False
    requests_per_minute: PositiveInt = 100


def parse(values: Mapping[str, bytes]) -> Settings:
    """Return the settings, or raise a `ValidationError` that names the invalid keys."""
    # These are not refused, because a newer version of the service may know them.
    if unknown := values.keys() - Settings.model_fields.keys():
        log.warning("ignoring the unknown settings %s", sorted(unknown))
    # A value from a file or from `echo` ends with a newline.
    return Settings.model_validate({name: values[name].strip() for name in values})


class LiveSettings:
    """
    Follows the settings.  `now` has the newest ones that were valid as a whole, so one
    bad key holds up all other changes.  Change related keys in one transaction.

    A new process refuses to start on invalid settings, since with defaults it would
    silently differ from the others.  So mend a bad edit before you restart or deploy.
    In an outage it starts from one member's data, and fails if no member responds.
    """

    now: Settings

    def __init__(self, client: Client) -> None:
        self.is_valid = True
        self.mapping = client.watched_mapping(
            f"{PREFIX}settings/", on_change=self._update, allow_stale=True
        )

    async def start(self) -> None:
        """Load the settings.  Invalid ones raise, as there are no earlier ones yet."""
        await self.mapping.start()
        self.now = parse(self.mapping.snapshot())

    def _update(self, change: Change[bytes]) -> None:
        try:
            self.now, self.is_valid = parse(change.after), True
        except ValidationError as error:
            self.is_valid = False
            log.error("not using the new %ssettings/: %s", PREFIX, error)


class RateLimit:
    """
    Counts requests in the whole fleet, or in this process alone while kvdb fails.

    That suits a limit which shares capacity.  If yours guards logins or money, refuse
    the requests that cannot be counted, or whoever overloads kvdb lifts the limit.
    Alert if the logged error repeats: a wrong role disables the shared limit too.

    Each counted request is a replicated write and a revision, which shortens the
    history of all keys.  Each caller's counter is a lease.  The minute is part of the
    key because a `ttl` is only a minimum, so the processes' clocks must roughly agree.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._ask_at = self._log_at = time.monotonic()
        self._minute, self._own = 0, Counter[str]()

    async def allows(self, caller: str, per_minute: int) -> bool:
        """Count a request of `caller`, and return whether it is within the limit."""
        # A name that is too long for a key must not suspend the limit for everybody.
        caller, minute = caller[:200], int(time.time() // 60)
        if minute != self._minute or len(self._own) >= MAX_CALLERS:
            self._minute, self._own = minute, Counter()
        self._own[caller] += 1
        if self._own[caller] > per_minute:
            return False  # so a burst neither reaches kvdb, nor passes if it times out
        if time.monotonic() < self._ask_at:
            return True
        key = f"{PREFIX}rate/{minute}/{caller}"
        try:
            async with asyncio.timeout(LIMIT_TIMEOUT):
                count = await self._client.counter(key, ordered=False).add(ttl=120)
        except (ClientError, TimeoutError, ValueError) as error:
            now = time.monotonic()
            # Otherwise each request would wait, and add to a struggling cluster's load.
            self._ask_at = now + LIMIT_PAUSE
            if now >= self._log_at:
                self._log_at = now + LOG_PAUSE
                log.error("going on without a shared rate limit: %r", error)
            return True
        return count <= per_minute


async def every(
    client: Client,
    name: str,
    seconds: int,
    job: Callable[[int], Awaitable[None]],
    stop: asyncio.Event,
) -> None:
    """
    Until `stop` is set, run `job` at most once in each period in the whole fleet.  It
    gets the start of its period, in seconds since 1970.

    A period is skipped if no process is free or can write at its start, if the response
    to its claim is lost, or if the job fails.  For work that must happen, use a queue.
    A job that outlasts its period can overlap with the next one in another process, and
    restoring a backup forgets the later claims.
    """
    while not stop.is_set():
        start = (int(time.time()) // seconds + 1) * seconds
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), start - time.time())
            return
        try:
            key = f"{PREFIX}jobs/{name}/{start}"
            await client.put(key, "", if_revision=0, ttl=seconds + CLAIM_MARGIN)
        except Conflict:
            continue  # another process has this period
        except ClientError as error:
            log.warning("%s: could not claim the period %d: %r", name, start, error)
            continue
        # After a long suspension, another process's claim may have come and gone.
        if time.time() >= start + seconds:
            log.warning("%s: claimed the period %d only after its end", name, start)
            continue
        try:
            await job(start)
        except Exception:
            log.exception("%s: the job has failed in the period %d", name, start)


async def send_report(period: int) -> None:
    """Stand for the periodic work."""
    log.info("sending the report of %d", period)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Connect to kvdb and start the schedule.  Closing the client ends its mapping."""
    async with Client() as client:
        app.state.limit = RateLimit(client)
        app.state.settings = LiveSettings(client)
        await app.state.settings.start()
        stop = asyncio.Event()
        schedule = asyncio.create_task(
            every(client, "report", REPORT_SECONDS, send_report, stop)
        )
        try:
            yield
        finally:
            stop.set()
            with suppress(TimeoutError):
                await asyncio.wait_for(schedule, SHUTDOWN_SECONDS)  # then cancels it


app = FastAPI(lifespan=lifespan)


async def admitted(request: Request) -> Settings:
    """Apply the rate limit, and return the settings for the whole of this request."""
    settings: Settings = request.app.state.settings.now
    limit: RateLimit = request.app.state.limit
    # Behind a proxy, give uvicorn `--forwarded-allow-ips`, or count by the user.
    caller = request.client.host if request.client else "unknown"
    if not await limit.allows(caller, settings.requests_per_minute):
        raise HTTPException(429, "too many requests in this minute")
    return settings


@app.get("/")
async def home(settings: Annotated[Settings, Depends(admitted)]) -> dict[str, object]:
    """Stand for the service's pages."""
    return {"greeting": settings.greeting, "is_open": settings.is_open}


@app.get("/health")
async def health(request: Request) -> dict[str, bool]:
    """
    Respond with 200 whatever kvdb does, or an orchestrator would restart the whole
    fleet just when no process can start.  Alert on the fields instead.
    """
    settings: LiveSettings = request.app.state.settings
    return {
        "settings_are_valid": settings.is_valid,
        "settings_are_current": settings.mapping.staleness < STALE_SECONDS,
    }
