"""
Puts a process's request to the other members, and weighs their verdicts.

Rule: the leader's verdict counts, with one exception.  Any member may know of a loss
that the leader has not seen, so a process that has not yet asked to be replaced
believes that member, and repeats its request with a ticket.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from attrs import define, evolve, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvdb.peer.exchanges import Exchanges
from kvdb.peer.rejoining import (
    WAYS_OUT,
    History,
    RejoinRequest,
    Ruling,
    Verdict,
    read_verdict,
    request_frame,
)
from kvdb.store.membership.peer_urls import is_same_place

ASK_SECONDS: Final = 0.5
"""The pause between two requests of a process that waits for its replacement."""

LATE_SECONDS: Final = 10.0
"""The longest wait for the verdicts that are still due after the last round."""

_LOOK_SECONDS: Final = 0.05
"""The interval at which a process checks whether verdicts are still due."""


@define(slots=True, eq=False)
class Asker:
    """
    Asks a cluster for its verdict on a data directory.

    @ivar listed: the peer URLs of the members to ask.
    @ivar _due: how many requests, of any round, have neither a response nor an error.
    """

    clock: IReactorTime
    exchanges: Exchanges
    listed: Sequence[str]
    _due: int = 0
    _has_heard_of_fork: bool = False

    async def ask(
        self, request: RejoinRequest, seconds: float | None = None
    ) -> Verdict:
        """
        Ask all listed members, and the leader that they name, once.

        @param seconds: the longest wait; by default, each connection's own timeouts.
        """
        poll = _Poll(self._ask_one, request)
        timeout = None if seconds is None else self.clock.callLater(seconds, poll.end)
        poll.ask(self.listed)
        poll.end_if_complete()
        try:
            await poll.ended
        finally:
            if timeout is not None and timeout.active():
                timeout.cancel()
        return poll.verdict()

    async def hears_of_fork(self) -> bool:
        """
        Whether any member has reported a fork, in any round.  A round may end with the
        leader's verdict, so this first waits up to `LATE_SECONDS` for the others.

        A report about a directory that a mount has since replaced counts too, which can
        only cause a copy to be kept.
        """
        deadline = self.clock.seconds() + LATE_SECONDS
        while self._due and self.clock.seconds() < deadline:
            await deferLater(self.clock, _LOOK_SECONDS)
        return self._has_heard_of_fork

    def _ask_one(self, url: str, request: RejoinRequest) -> Deferred[Verdict | str]:
        self._due += 1
        asked = self.exchanges.ask(url, request_frame(request), read_verdict)
        return asked.addCallback(self._note)

    def _note(self, verdict: Verdict | str) -> Verdict | str:
        self._due -= 1
        if isinstance(verdict, Verdict) and verdict.history is History.FORKED:
            self._has_heard_of_fork = True
        return verdict


@define(slots=True, eq=False)
class _Poll:
    """
    One round of requests.

    @ivar ended: fires once all have responded, or the leader has found a loss.
    @ivar _verdicts: by peer URL; None until the member there has responded.
    """

    _ask_one: Callable[[str, RejoinRequest], Deferred[Verdict | str]]
    _request: RejoinRequest
    ended: Deferred[None] = field(factory=Deferred)
    _verdicts: dict[str, Verdict | None] = field(factory=dict)

    def ask(self, urls: Sequence[str]) -> None:
        """Send the request to those of `urls` that have not got it."""
        new: list[str] = []
        for url in urls:
            known = [self._request.identity.url, *self._verdicts, *new]
            if not any(is_same_place(url, one) for one in known):
                new.append(url)
        self._verdicts |= dict.fromkeys(new)
        for url in new:
            self._ask_one(url, self._request).addCallback(self._received, url)

    def _received(self, verdict: Verdict | str, url: str) -> None:
        if self.ended.called:
            return
        if isinstance(verdict, str):
            verdict = Verdict(Ruling.UNKNOWN, verdict)
        self._verdicts[url] = verdict
        if verdict.leader_url:
            self.ask([verdict.leader_url])
        if verdict.is_from_leader and verdict.ruling >= Ruling.LOST:
            self.end()
        self.end_if_complete()

    def end_if_complete(self) -> None:
        """Stop waiting if no response is due."""
        if None not in self._verdicts.values():
            self.end()

    def end(self) -> None:
        """Stop waiting for responses."""
        if not self.ended.called:
            self.ended.callback(None)

    def verdict(self) -> Verdict:
        """
        The verdict that counts among those that have arrived.  It has the worst history
        that any member has found, and says `has_no_data` only if all have said so.
        """
        verdicts = list(self._verdicts.values())
        return evolve(
            self._ruling_verdict(),
            history=max(
                (one.history for one in verdicts if one), default=History.UNCHECKED
            ),
            has_no_data=bool(verdicts)
            and all(one and one.has_no_data for one in verdicts),
        )

    def _ruling_verdict(self) -> Verdict:
        known = [one for one in self._verdicts.values() if one and one.ruling]
        if not known:
            return Verdict(Ruling.UNKNOWN, f"{self._why_unknown()}.  {WAYS_OUT}")
        highest = max(known, key=lambda one: (one.ruling, one.is_from_leader))
        if highest.ruling is Ruling.LOST and not self._request.ticket:
            return highest
        return max(known, key=lambda one: (one.is_from_leader, one.ruling))

    def _why_unknown(self) -> str:
        if not self._verdicts:
            return "--cluster lists no other member, and none has connected"
        whys = [
            f"{url}: {one.text if one and one.text else 'it cannot tell'}"
            for url, one in self._verdicts.items()
        ]
        return (
            "the members in --cluster are down, lack data or a leader, or run a"
            f" release before 0.6.0 ({'; '.join(whys)})"
        )
