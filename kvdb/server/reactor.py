"""
The reactor of a member that has its process to itself.

It is Twisted's epoll reactor with less work around each event, which matters because a
lone request wakes each member several times.  Two things differ:

* Events are handled without a context for Twisted's legacy log, which kvdb never uses,
  and mere input without the checks that other events need.
* A call that is already due when the reactor first sees it, such as one made with
  `callLater(0)`, runs without passing through the heap of timers.

Everything in kvdb also runs on any other reactor, such as one that the user has chosen
with `twistd --reactor`.
"""

from __future__ import annotations

from typing import Any

from twisted.logger import Logger

try:
    from twisted.internet.epollreactor import EPollReactor
except ImportError:
    # Only Linux has epoll.  Elsewhere no reactor is of this class, so `global_reactor`
    # leaves Twisted's default as it is.
    EPollReactor = object  # type: ignore[assignment,misc]

log = Logger(namespace="kvdb.server")


class MemberReactor(EPollReactor):
    """Twisted's epoll reactor, with less overhead for each event and immediate call."""

    def doIteration(self, timeout: float | None) -> None:
        """Wait up to `timeout` seconds for events on descriptors, and handle them."""
        selectables = self._selectables
        for descriptor, event in self._poller.poll(timeout, len(selectables)):
            # An earlier event of this iteration may have closed the descriptor.
            selectable = selectables.get(descriptor)
            if selectable is None:
                continue
            try:
                if event != self._POLL_IN:
                    self._doReadOrWrite(selectable, descriptor, event)
                    continue
                # Nearly every event is only input, which needs none of its other
                # checks.
                try:
                    why = selectable.doRead()
                except BaseException as error:
                    log.failure("while reading from a connection")
                    why = error
                if why:
                    self._disconnectSelectable(selectable, why, True)
            except BaseException:
                log.failure("while closing a connection")

    def runUntilCurrent(self) -> None:
        """Run the calls from other threads, and the delayed calls that are due."""
        now, timers = self.seconds(), self._pendingTimedCalls
        if (
            self.threadCallQueue
            or self._justStopped
            or (timers and timers[0].time <= now)
        ):
            super().runUntilCurrent()  # it orders the new calls among the due timers
            return
        new, self._newTimedCalls = self._newTimedCalls, []
        for call in new:
            if call.cancelled or call.delayed_time or call.time > now:
                self._newTimedCalls.append(call)
                continue
            call.called = 1
            try:
                call.func(*call.args, **call.kw)
            except BaseException:
                log.failure("while handling a timed call")
        if self._justStopped:
            super().runUntilCurrent()  # it begins the shutdown


def global_reactor() -> Any:
    """
    Return the global reactor.  If it is Twisted's default, make it a `MemberReactor`.
    """
    # The import installs the default reactor, so it must wait until the runner has
    # installed the one that the user chose.
    from twisted.internet import reactor as installed

    reactor: Any = installed
    # Importing Klein installs the default reactor, too early for this module to install
    # its own.  `MemberReactor` adds no state, so changing the class is enough.
    if type(reactor) is EPollReactor:
        reactor.__class__ = MemberReactor
    return reactor
