"""
Health checks of gRPC (grpc/doc/health-checking.md): whether this member is ready.

As in etcd, only the server as a whole has a status, under the empty name.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.api.etcd.calls import Caller, Responses, Services
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import HealthCheckRequest, HealthCheckResponse
from kvdb.core.database import Database

CHECK_SECONDS: Final = 1.0
"""Seconds between checks of the member's readiness while clients watch its health."""


@define(slots=True, eq=False)
class Health:
    """gRPC's service `grpc.health.v1.Health`, which reports if this member is ready."""

    _database: Database
    _clock: IReactorTime
    _watches: dict[HealthWatch, None] = field(factory=dict, init=False)
    _poll: IDelayedCall | None = field(default=None, init=False)

    def services(self) -> Services:
        """Return the handlers of the health service, by the full name of the method."""
        return {
            "grpc.health.v1.Health/Check": self.check,
            "grpc.health.v1.Health/Watch": self.watch,
        }

    def check(self, request: HealthCheckRequest, caller: Caller) -> HealthCheckResponse:
        """Serve `Check`: report whether this member is ready to serve requests."""
        if request.service:
            raise EtcdError(Code.NOT_FOUND, "unknown service")
        return HealthCheckResponse(status=self.status())

    def watch(self, responses: Responses, caller: Caller) -> HealthWatch:
        """
        Serve `Watch`: stream this member's serving status, now and at each change.
        """
        return HealthWatch(self, responses)

    def status(self) -> int:
        """Return `SERVING` if this member is ready, and `NOT_SERVING` otherwise."""
        if self._database.is_ready():
            return HealthCheckResponse.SERVING
        return HealthCheckResponse.NOT_SERVING

    def add(self, watch: HealthWatch) -> None:
        """Register `watch` to be notified when this member's serving status changes."""
        self._watches[watch] = None
        if self._poll is None:
            self._poll = self._clock.callLater(CHECK_SECONDS, self._notify_watches)

    def remove(self, watch: HealthWatch) -> None:
        """Unregister `watch`, and stop polling the status if it was the last one."""
        self._watches.pop(watch, None)
        if not self._watches and self._poll is not None:
            self._poll.cancel()
            self._poll = None

    def _notify_watches(self) -> None:
        self._poll = self._clock.callLater(CHECK_SECONDS, self._notify_watches)
        status = self.status()
        for watch in list(self._watches):
            watch.notify(status)


@define(slots=True, eq=False)
class HealthWatch:
    """
    Serves one call of the gRPC health service's `Watch`, which streams this member's
    serving status.
    """

    _health: Health
    _responses: Responses
    _sent_status: int | None = None

    def notify(self, status: int) -> None:
        """
        Send `status` if it differs from the last one sent.  A client that does not read
        is skipped, and gets the current status at a later poll.
        """
        if status != self._sent_status and not self._responses.is_full:
            self._sent_status = status
            self._responses.send(HealthCheckResponse(status=status))

    def received(self, message: HealthCheckRequest) -> None:
        if message.service:
            # gRPC's health protocol keeps the call open for an unknown service.
            self.notify(HealthCheckResponse.SERVICE_UNKNOWN)
            return
        self._health.add(self)
        self.notify(self._health.status())

    def half_closed(self) -> None: ...

    def stopped(self) -> None:
        self._health.remove(self)

    def pause(self) -> None: ...

    def resume(self) -> None: ...
