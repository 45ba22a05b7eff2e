"""
Backups of the whole store as an HTTP stream.

Rules:

* A piece is read from the store when the client has taken those before it, and at most
  one in a turn of the reactor, so that a backup does not delay other requests.
* If an error occurs, or the client reads nothing for `BACKUP_STALL_SECONDS`, the
  connection is aborted: an incomplete backup lacks its end mark.
"""

from __future__ import annotations

from typing import Final

from attrs import define
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.streaming import Sink, Source, StreamingResponse
from kvdb.api.rest.context import Context
from kvdb.api.rest.parsing import consistency_of
from kvdb.common.lanes import Lane
from kvdb.core.database import PLAIN_DOWNLOAD, Backup
from kvdb.core.store.engine.base import EngineDamaged, EngineUnreadable
from kvdb.core.telemetry.limits import Limit, LimitHits

log = Logger(namespace="kvdb.rest")

BACKUP_STALL_SECONDS: Final = 60.0
"""How long a client may read nothing of a backup before it is aborted.  While a backup
is open, the storage engine cannot delete old files."""

BACKUP_TYPE: Final = b"application/vnd.kvdb.snapshot"


async def get(context: Context, request: ApiRequest) -> StreamingResponse:
    """Serve `GET /_/snapshot`: stream a backup of the whole store."""
    check_query(request.args, ("consistency",))
    if consistency_of(request.args):
        await context.wait(request, context.database.read_barrier())
    continuous = context.database.status().backup
    backup = context.database.open_backup()
    # kvdbctl encrypts what it receives, or warns by itself.
    is_own = (request.header("user-agent") or "").startswith("kvdb-client/")
    if continuous is not None and continuous.encrypted and not is_own:
        log.warn(PLAIN_DOWNLOAD)
    name = f"kvdb-{backup.cluster_id:016x}-{backup.revision}.backup"
    headers = {
        b"content-type": BACKUP_TYPE,
        b"content-disposition": f'attachment; filename="{name}"'.encode(),
        b"cache-control": b"no-store",
        b"x-kvdb-revision": b"%d" % backup.revision,
        b"x-kvdb-cluster-id": b"%016x" % backup.cluster_id,
    }
    begin = Sending(Lane(context.clock), backup, context.limit_hits).begin
    return StreamingResponse(headers, context.clock, begin, backup.close)


@define(slots=True, eq=False)
class Sending:
    """
    Writes one backup to a streaming response.  It writes one piece per iteration of the
    reactor's event loop, so that other requests are served in between.
    """

    _lane: Lane
    _backup: Backup
    _limit_hits: LimitHits
    _sink: Sink | None = None
    _stall: IDelayedCall | None = None
    _paused: bool = False

    def begin(self, sink: Sink) -> Source:
        """
        Start writing the backup to `sink`, the response's body, in the next iteration
        of the reactor's event loop.
        """
        self._sink = sink
        self._lane.wait(self)
        return self

    def next_turn(self) -> None:
        """Write the next piece of the backup."""
        sink = self._sink
        assert sink is not None, "sent before it began"
        try:
            piece = next(self._backup.pieces, None)
        except EngineDamaged:
            # The member logs the damage and its remedy once, as a condition.
            log.warn("a backup was aborted: the store is damaged")
            sink.abort()
            return
        except EngineUnreadable as error:
            log.warn("a backup was aborted: {why}", why=str(error))
            sink.abort()
            return
        except Exception:
            log.failure("a backup was aborted: the store could not be read")
            sink.abort()
            return
        if piece is None:
            sink.finish()
            return
        sink.write(piece)
        if not self._paused:
            self._lane.wait(self)

    def pause(self) -> None:
        self._paused = True
        self._cancel()
        self._stall = self._lane.clock.callLater(BACKUP_STALL_SECONDS, self._abort)

    def resume(self) -> None:
        self._paused = False
        self._cancel()
        self._lane.wait(self)

    def stop(self) -> None:
        self._cancel()
        self._backup.close()

    def _abort(self) -> None:
        self._stall = None
        self._limit_hits.hit(Limit.BACKUP_STALL)
        log.info(
            "a backup was aborted: its client read nothing for {s:g} s",
            s=BACKUP_STALL_SECONDS,
        )
        assert self._sink is not None, "paused before it began"
        self._sink.abort()

    def _cancel(self) -> None:
        self._lane.forget(self)
        if self._stall is not None:
            self._stall.cancel()
            self._stall = None
