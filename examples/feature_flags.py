"""
A FastAPI application whose three copies share feature flags and elect one scheduler.

There is no server to deploy: each copy embeds a kvdb member, and the three members form
a cluster.  Install `fastapi` and `uvicorn`, and run this in `examples/`, in three
terminals with N=1, N=2 and N=3::

    export KVDB_CLUSTER=http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379
    KVDB_ID=$N uvicorn feature_flags:app --port 800$N

Set a flag at one copy, read it at another, and see which copy runs the scheduler::

    curl -X PUT 'http://127.0.0.1:8001/flags/reports?enabled=true'
    curl http://127.0.0.1:8002/flags
    curl http://127.0.0.1:8003/scheduler

Kill any one copy, and the other two carry on.  If the killed copy ran the scheduler,
another copy takes over after about `TAKEOVER_SECONDS`.
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse

import kvdb.embed
from kvdb.client import OutcomeUnknown, Unavailable
from kvdb.client.aio import Client, Leadership, WatchedMapping

COPY = os.environ.get("KVDB_ID", "1")
TAKEOVER_SECONDS = 5
BOOLEANS = {b"true": True, b"false": False}


def decode_flag(value: bytes) -> bool:
    """Convert a stored flag, or raise an exception if it is neither true nor false."""
    return BOOLEANS[value.strip().lower()]


@dataclass
class Shared:
    """This copy's access to the state that all copies share."""

    client: Client
    flags: WatchedMapping[bool]
    is_scheduler: bool = False

    async def run_scheduler(self, leadership: Leadership) -> None:
        """Do the periodic work.  kvdb cancels this when the copy stops leading."""
        self.is_scheduler = True
        try:
            while leadership.is_held:
                if self.flags.get("reports", False):
                    await self.client.counter("/reports-sent").add()
                await asyncio.sleep(1)
        finally:
            self.is_scheduler = False


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Run this copy's member, follow the flags, and campaign to be the scheduler."""
    async with (
        # This waits for a second copy, because two of three members are a majority.  A
        # new cluster on several machines waits for all three.
        kvdb.embed.start(f"data/{COPY}", use_environment=True, timeout=300) as member,
        member.async_client() as client,
        client.watched_mapping("/flags/", decode=decode_flag) as flags,
    ):
        shared = app.state.shared = Shared(client, flags)
        campaign = asyncio.create_task(
            client.lead(
                "/scheduler", shared.run_scheduler, value=COPY, ttl=TAKEOVER_SECONDS
            )
        )
        try:
            yield
        finally:
            campaign.cancel()
            with suppress(asyncio.CancelledError):
                await campaign


async def get_shared(request: Request) -> Shared:
    """Return the `Shared` object that `lifespan` has created."""
    shared: Shared = request.app.state.shared
    return shared


app = FastAPI(lifespan=lifespan)
SharedState = Annotated[Shared, Depends(get_shared)]


@app.exception_handler(Unavailable)
@app.exception_handler(OutcomeUnknown)
async def answer_unavailable(request: Request, error: Exception) -> JSONResponse:
    """Answer 503 while no majority of the copies can be reached."""
    return JSONResponse({"detail": str(error)}, status_code=503)


@app.get("/flags")
async def read_flags(shared: SharedState) -> dict[str, bool]:
    """Return all flags from this copy's memory, which works even without a majority."""
    # `items` leaves out a flag that has never had a valid value.
    return dict(shared.flags.items())


@app.put("/flags/{name}", status_code=204)
async def set_flag(name: str, enabled: bool, shared: SharedState) -> None:
    """Set a flag for all copies."""
    await shared.client.put(f"/flags/{name}", json.dumps(enabled))


@app.get("/scheduler")
async def read_scheduler(shared: SharedState) -> dict[str, str | bool | int | None]:
    """Say which copy is elected, and how many reports the schedulers have sent."""
    owner = await shared.client.owner("/scheduler")
    return {
        "elected": owner.value.decode() if owner and owner.value else None,
        "runs_here": shared.is_scheduler,
        "reports_sent": await shared.client.counter("/reports-sent").get(),
    }
