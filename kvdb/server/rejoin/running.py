"""
What a running member with `--rejoin` does: it asks to be replaced once it has lost its
data, and deletes its predecessor's data once it has taken that member's place.

Rules:

* Nothing is replaced inside a running process.  The member exits with status 1, so that
  its service manager restarts it, and that start rejoins.
* A member whose store is damaged keeps voting until its removal has committed.
* A removed member exits with status 0, and so stays down, only if its cluster says that
  no replacement awaits it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.health import Condition
from kvdb.node.node import Node
from kvdb.peer.rejoining import Ruling
from kvdb.server.config.settings import Settings
from kvdb.server.host import Host
from kvdb.server.rejoin import directory
from kvdb.server.rejoin.asker import ASK_SECONDS, Asker
from kvdb.store.membership.peer_urls import is_same_place
from kvdb.store.releases import REJOIN_VERSION
from kvdb.wal import aside
from kvdb.wal.segment import CorruptLog

log = Logger(namespace="kvdb.server")

LAST_ASK_SECONDS: Final = 15.0
"""How long a member that cannot go on asks its cluster before it exits all the same."""

_SIGNS_OF_LOSS: Final = frozenset(
    {
        Condition.STORE_DAMAGED,
        Condition.DATA_GONE,
        Condition.REFUSED,
        Condition.HELD_BACK,
    }
)
"""The health conditions in which a member asks to be replaced."""

_REJOINS: Final = "It exits, and rejoins when it is started again (--rejoin)"


class Rejoiner:
    """
    Watches a running member with `--rejoin` for a loss of its data.

    @param exit_: ends the process, given the reason and the status.
    """

    def __init__(
        self,
        host: Host,
        settings: Settings,
        node: Node,
        asker: Asker,
        exit_: Callable[[str, int], None],
    ) -> None:
        self._host = host
        self._settings = settings
        self._node = node
        self._asker = asker
        self._exit = exit_
        self._ticket = int.from_bytes(host.entropy(8), "big") | 1
        self._has_copies = bool(aside.own_copies(host.filesystem, settings.data_dir))
        self._waiting_for = ""
        self._is_ending = False
        self._work: Deferred[None] | None = None

    def start(self) -> None:
        """Begin to watch the member."""
        self._run(self._watch())

    def stop(self) -> None:
        """Stop watching and asking."""
        self._is_ending = True
        if self._work is not None:
            self._work.cancel()

    def node_stopped(self, why: str, status: int) -> None:
        """
        End the process of a node that has stopped by itself.  After a removal or a loss
        of data, first ask the cluster whether it replaces the member.
        """
        if self._is_ending:
            return
        self.stop()
        node = self._node
        # Earlier releases neither replace members nor give verdicts.
        is_mixed = node.capabilities.has_met_earlier_than(REJOIN_VERSION)
        # One bad read may pass.  The next start reads the whole log again, and asks.
        error = node.pump.error
        is_lost = directory.is_loss(error) and not isinstance(error, CorruptLog)
        if not is_mixed and (status == 0 or is_lost):
            self._run(self._ask_and_exit(why, status))
        else:
            self._exit(why, status)

    def _run(self, work: Any) -> None:
        self._work = Deferred.fromCoroutine(work).addErrback(self._failed)

    def _failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            log.failure("asking to rejoin has failed", failure)
            self._exit("asking to rejoin has failed: see the error above in the log", 1)

    async def _watch(self) -> None:
        node = self._node
        while True:
            await deferLater(self._host.reactor, ASK_SECONDS)
            if _SIGNS_OF_LOSS.isdisjoint(node.health.conditions):
                node.rejoin_request = None
                self._delete_copies_if_due()
            elif await self._ask() is Ruling.JOIN:
                self._is_ending = True
                self._exit(f"this member has lost its data.  {_REJOINS}", 1)
                return

    async def _ask_and_exit(self, why: str, status: int) -> None:
        reactor = self._host.reactor
        deadline = reactor.seconds() + LAST_ASK_SECONDS
        # A removed member needs only a verdict.  One that has failed must be removed
        # now, because its next start may not notice the loss before it fails again.
        undecided = (Ruling.UNKNOWN, Ruling.LOST) if status else (Ruling.UNKNOWN,)
        while (ruling := await self._ask()) in undecided:
            if reactor.seconds() >= deadline:
                break
            await deferLater(reactor, ASK_SECONDS)
        if ruling is Ruling.AS_USUAL:
            self._exit(why, status)
        elif ruling is Ruling.UNKNOWN:
            self._exit(f"{why}.  Its next start asks the cluster again (--rejoin)", 1)
        else:
            self._exit(f"{why}.  {_REJOINS}", 1)

    async def _ask(self) -> Ruling:
        """Ask once to be replaced, and log what the replacement waits for."""
        node = self._node
        request = directory.describe_open(self._settings.peer_url, node.data)
        if request is None:
            return Ruling.AS_USUAL
        node.rejoin_request = evolve(request, ticket=self._ticket)
        verdict = await self._asker.ask(node.rejoin_request)
        if verdict.ruling is Ruling.LOST and verdict.text != self._waiting_for:
            self._waiting_for = verdict.text
            log.warn("this member waits to be replaced: {why}", why=verdict.text)
        return verdict.ruling

    def _delete_copies_if_due(self) -> None:
        """Delete the data that was moved aside, once this member has all of its own."""
        if not self._has_copies:
            return
        node = self._node
        own = node.store.members.get(node.identity.node_id)
        # If this member succeeds nobody, as in a recovered cluster, the copy is of
        # another cluster, and may be all that is left of it.
        is_successor = own is not None and any(
            one.successor == own.id or is_same_place(one.url, own.url)
            for one in node.store.replacements.values()
        )
        if (
            own
            and is_successor
            and node.is_ready()
            and (own.replica or not own.learner)
        ):
            self._has_copies = False
            host, data_dir = self._host, self._settings.data_dir
            delete = partial(aside.delete_own_copies, host.filesystem, data_dir)
            host.in_thread(delete).addCallbacks(_log_deleted, _log_not_deleted)


def _log_deleted(_: object) -> None:
    log.info("this member has caught up, and has deleted its predecessor's data")


def _log_not_deleted(failure: Failure) -> None:
    why = failure.getErrorMessage()
    log.warn("could not delete the data of this member's predecessor: {why}", why=why)
