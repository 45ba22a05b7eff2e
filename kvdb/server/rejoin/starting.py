"""
The step of a start with `--rejoin` that settles what becomes of the data directory.

::

    open the log and the store --> ask the cluster --AS_USUAL--> start as usual
          ^                           |       '------JOIN------> move the data aside,
          |                         LOST                         and join
          '-- every so often -- ask to be replaced

Rules:

* A directory that opens is used if no member responds, as it is when a whole cluster
  starts.  Should that be wrong, the peers refuse it, and the next start asks again.
* A directory that any member has called lost is marked, and never used again.
* Data is moved only on the ruling `JOIN`, and only if the directory is then still the
  one that was described.
* A process that waits opens its directory again and again, since a volume may be
  mounted late.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from attrs import evolve, field, frozen
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvdb.peer.addresses import tcp_dial
from kvdb.peer.exchanges import Exchanges
from kvdb.peer.framing import Frame, FrameType
from kvdb.peer.handshake import Refusal, RefusalCode, encode_refusal
from kvdb.peer.rejoining import (
    WAYS_OUT,
    RejoinRequest,
    Ruling,
    Verdict,
    decode_request,
    own_request_frame,
    verdict_frame,
)
from kvdb.raft.messages import NO_NODE
from kvdb.server.config.settings import Settings
from kvdb.server.host import Host
from kvdb.server.join_service import listen_at_peer_url
from kvdb.server.rejoin import directory
from kvdb.server.rejoin.asker import ASK_SECONDS, Asker
from kvdb.server.security import Security
from kvdb.server.storage_services import LogService, StoreService
from kvdb.store.engine.base import EngineCorrupt
from kvdb.wal import aside

log = Logger(namespace="kvdb.server")

CHECK_SECONDS: Final = 1.0
"""The longest that the start of a member with data waits for a silent member."""

REOPEN_SECONDS: Final = 30.0
"""The interval at which a process that waits for its replacement opens its data
directory again, and logs again what it waits for."""

_WAITING: Final = Refusal(RefusalCode.OTHER, "it waits to be replaced (--rejoin)")


@frozen(slots=True)
class _Directory:
    """
    What a start has found in the data directory.

    @ivar request: its description; None if the cluster is not to be asked.
    @ivar is_excluded: whether the log rules out a usual start.
    @ivar error: why the data cannot be opened, if it cannot.
    """

    request: RejoinRequest | None
    is_excluded: bool = field(default=False, eq=False)
    error: Exception | None = field(default=None, eq=bool)


class RejoinService(Service):
    """
    The service that opens the log and the store of a member with `--rejoin`, and moves
    them aside if the cluster replaces this one.

    @ivar settled: fires once the start can go on, or fails with the reason why it
        cannot.  It is None if there is no cluster to ask.
    @ivar waiting_for: what the member waits for, as a message; None if it does not.
    @param began_waiting: called when a wait without a bound begins.
    """

    settled: Deferred[None] | None = None
    waiting_for: str | None = None
    _request: RejoinRequest | None = None
    _exchanges: Exchanges | None = None

    def __init__(
        self,
        host: Host,
        settings: Settings,
        security: Security,
        log_service: LogService,
        store_service: StoreService,
        began_waiting: Callable[[], None],
    ) -> None:
        self._host = host
        self._settings = settings
        self._security = security
        self._log_service = log_service
        self._store_service = store_service
        self._began_waiting = began_waiting

    def startService(self) -> None:
        """Begin to settle the data directory, if the member has `--rejoin`."""
        super().startService()
        host, settings = self._host, self._settings
        if not settings.node.rejoin:
            return
        if aside.is_split_by_member(host.filesystem, settings.data_dir):
            aside.set_aside(host.filesystem, settings.data_dir)
        if settings.other_peer_urls:
            dial = self._security.dial(tcp_dial(host.reactor))
            self._exchanges = Exchanges(host.reactor, dial)
            self.settled = Deferred.fromCoroutine(self._settle(self._exchanges))

    def stopService(self) -> Deferred[Any] | None:
        """Stop waiting for the cluster."""
        super().stopService()
        if self.settled is not None and self._exchanges is not None:
            self.settled.cancel()
            return self._exchanges.close()
        return None

    async def _settle(self, exchanges: Exchanges) -> None:
        asker = Asker(self._host.reactor, exchanges, self._settings.other_peer_urls)
        found = await self._open()
        verdict = await self._first_verdict(asker, found)
        while verdict.ruling is not Ruling.AS_USUAL:
            verdict = await self._wait(asker, found, verdict)
            described, found = found, await self._open()
            if found != described:
                verdict = await self._first_verdict(asker, found)
            elif verdict.ruling is Ruling.JOIN:
                break
        self._request = self.waiting_for = None
        await exchanges.close()
        if verdict.ruling is Ruling.JOIN:
            await self._move_data_aside(found)
        elif found.error is not None:
            if found.request is not None and found.request.is_removed:
                return  # the usual start ends with status 0, so the member stays down
            why = "the cluster has not recorded it for this peer URL"
            if found.request is None:
                why = "it has diverged, or its instance id cannot be read"
            log.warn("--rejoin does not move this data, because {why}", why=why)
            raise found.error
        # A member that has once moved data aside belongs to a cluster that exists.
        elif not aside.own_copies(self._host.filesystem, self._settings.data_dir):
            self._log_service.follow_options()

    async def _open(self) -> _Directory:
        """Open the log and the store anew, as far as they can be opened."""
        await self._close()
        settings, logs, stores = self._settings, self._log_service, self._store_service
        url = settings.peer_url
        try:
            logs.open(decides_later=True)
            identity = logs.identity
            if identity.node_id == NO_NODE:
                return _Directory(directory.describe(url, identity, has_data=False))
            stores.startService()
        except Exception as error:
            if not directory.is_loss(error):
                raise
            await self._close()
            filesystem = self._host.filesystem
            request = directory.describe_corrupt(url, filesystem, settings.data_dir)
            return _Directory(request, error=error)
        assert stores.data is not None, "the store was just opened"
        request = directory.describe_open(url, stores.data)
        return _Directory(request, identity.removed or identity.diverged)

    async def _close(self) -> None:
        for service in (self._store_service, self._log_service):
            if service.running:
                # After a compaction has met a corrupt block, the store's last flush
                # fails.  Raising that would end every start before the data is moved.
                with suppress(EngineCorrupt):
                    await maybeDeferred(service.stopService)
        # Those calls end a wait for the disk quietly if it is cancelled.
        if not self.running:
            raise CancelledError

    async def _first_verdict(self, asker: Asker, found: _Directory) -> Verdict:
        self._request = request = found.request
        if request is None:
            return Verdict(Ruling.AS_USUAL)
        if found.error is not None:
            log.error("{error}", error=found.error)
            return Verdict(Ruling.LOST)
        if self._log_service.identity.is_older_copy:
            return Verdict(Ruling.LOST)
        verdict = await asker.ask(request, CHECK_SECONDS if request.has_data else None)
        if verdict.ruling is Ruling.UNKNOWN and not found.is_excluded:
            return Verdict(Ruling.AS_USUAL)
        return verdict

    async def _wait(self, asker: Asker, found: _Directory, verdict: Verdict) -> Verdict:
        """Ask until the cluster has decided, or for `REOPEN_SECONDS`."""
        reactor = self._host.reactor
        deadline = reactor.seconds() + REOPEN_SECONDS
        self.waiting_for = None
        while verdict.ruling in (Ruling.UNKNOWN, Ruling.LOST):
            assert self._request is not None, "there is a verdict without a request"
            if verdict.ruling is Ruling.LOST and not self._request.ticket:
                if found.error is None and self._request.has_data:
                    # Otherwise a later start, which may reach only members that do not
                    # know of the loss, would let this directory vote.
                    self._log_service.mark_as_older_copy()
                ticket = int.from_bytes(self._host.entropy(8), "big") | 1
                self._request = evolve(self._request, ticket=ticket)
                asker.exchanges.listen(self._listen, self._respond)
            elif reactor.seconds() >= deadline:
                break
            else:
                self._report(found, verdict)
                await deferLater(reactor, ASK_SECONDS)
            verdict = await asker.ask(self._request)
        return verdict

    def _listen(self, factory: Any) -> Any:
        return listen_at_peer_url(self._host, self._settings, self._security, factory)

    def _respond(self, transport: Any, kind: FrameType, body: bytes) -> Frame:
        if kind is FrameType.WHO_ASKS:
            return own_request_frame(self._request)
        has_data = self._request is not None and self._request.has_data
        if kind is FrameType.REJOIN and has_data and not decode_request(body).has_data:
            # This data may be damaged, but it shows that the cluster exists.
            why = f"the data at {self._settings.peer_url} is damaged too.  {WAYS_OUT}"
            return verdict_frame(Verdict(Ruling.LOST, why))
        return FrameType.REFUSE, encode_refusal(_WAITING)

    def _report(self, found: _Directory, verdict: Verdict) -> None:
        assert found.request is not None, "there is a verdict without a request"
        state = "cannot be used" if found.request.has_data else "has no data"
        text = (
            f"{self._settings.data_dir} {state}, so this member waits to be replaced"
            f" (--rejoin): {verdict.text}"
        )
        if text != self.waiting_for:
            self.waiting_for = text
            log.warn("{what}", what=text)
            self._began_waiting()

    async def _move_data_aside(self, found: _Directory) -> None:
        """Leave the data directory with an open log that awaits the new member's id."""
        assert found.request is not None, "there is a verdict without a request"
        if not (found.request.has_data or found.request.identity.node_id):
            return
        await self._close()
        filesystem, data_dir = self._host.filesystem, self._settings.data_dir
        filesystem.make_directory(f"{data_dir}/log")
        lock = filesystem.lock(f"{data_dir}/log/lock")
        try:
            copies = aside.set_aside(filesystem, data_dir)
        finally:
            lock.release()
        if found.request.has_data:
            log.warn(
                "this member was replaced, and joins anew.  Its old data stays in"
                " {copies} until it has caught up",
                copies=" and ".join(copies),
            )
        else:
            for copy in copies:
                filesystem.remove_tree(copy)
        self._log_service.open(decides_later=True)
