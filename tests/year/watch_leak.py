"""A program that leaks watches on one member, and goes on trying when it is refused."""

from __future__ import annotations

from typing import Any, Final

from attrs import define
from twisted.internet.task import deferLater

from tests.year.etcd_calls import BY_SHORT_NAME, Call, CallFailed, GrpcChannel

WATCH: Final = BY_SHORT_NAME["Watch/Watch"]

STREAM_WATCHES: Final = 5000
"""Watches after which the program opens another stream; below a stream's own limit."""

BATCH_WATCHES: Final = 250
"""Watches that the program requests at a time, until it is refused."""

BATCH_SECONDS: Final = 0.1
"""Seconds between two batches, and between two further attempts after a refusal."""


@define(eq=False)
class WatchLeak:
    """
    Opens watches over one gRPC connection, and never cancels one.

    @ivar refusals: the number of watches that the member has refused for their number.
    """

    reactor: Any
    channel: GrpcChannel
    refusals: int = 0

    async def run(self) -> None:
        """Leak watches until this call is cancelled."""
        while True:
            try:
                await self._fill_a_stream()
            except CallFailed:
                # For example, accounts are enabled for a moment.
                await deferLater(self.reactor, 1)

    async def _fill_a_stream(self) -> None:
        request = WATCH.request(create_request={"key": b"/leaked"})
        call = await self.channel.open(WATCH, request, "")
        assert call.send is not None
        accepted = int(await self._is_accepted(call))
        batch = BATCH_WATCHES
        while accepted < STREAM_WATCHES:
            await deferLater(self.reactor, BATCH_SECONDS)
            for _ in range(batch):
                call.send(request)
            added = sum([await self._is_accepted(call) for _ in range(batch)])
            accepted += added
            batch = BATCH_WATCHES if added == batch else 1

    async def _is_accepted(self, call: Call) -> bool:
        """Wait for the response to the oldest request for a watch."""
        while True:
            response = await call.receive()
            assert response is not None, "the stream has ended without an error"
            if response.created:
                self.refusals += "watches" in response.cancel_reason
                return not response.canceled
