"""
Forwards the log messages of the Raft core to the member's log.
"""

from __future__ import annotations

from attrs import define
from twisted.logger import Logger

log = Logger(namespace="kvdb.raft")


@define(slots=True, eq=False, repr=False)
class _LazyText:
    """A log message that is formatted only if a Twisted log observer writes it out."""

    template: str
    values: tuple[object, ...]

    def __repr__(self) -> str:
        return self.template % self.values


@define(slots=True, eq=False)
class NodeRaftLogger:
    """
    Passes the log messages of the Raft core to Twisted's logger, in the namespace
    `kvdb.core.raft`.  Implements `RaftLogger`.

    @ivar repeats: whether `info` messages are lowered to `debug`.  `NoLeaderLog` sets
        this while elections keep failing, so that they do not fill the log.
    """

    repeats: bool = False

    def routine(self, text: str, *values: object) -> None:
        """
        Discard a log message of the Raft core that is too frequent under load to be
        written even at the debug level.
        """

    def debug(self, text: str, *values: object) -> None:
        log.debug("{text}", text=_LazyText(text, values))

    def info(self, text: str, *values: object) -> None:
        if self.repeats:
            self.debug(text, *values)
        else:
            log.info("{text}", text=text % values)

    def warning(self, text: str, *values: object) -> None:
        log.warn("{text}", text=text % values)

    def error(self, text: str, *values: object) -> None:
        log.error("{text}", text=text % values)
