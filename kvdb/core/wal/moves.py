"""
The moves file, which holds the new peer URLs of members that were given other addresses
while the cluster was stopped.

The peer URLs of the members are replicated state: they change through the log, for
which a majority must be connected.  If the addresses of all members have changed, none
can reach the others at the URLs that its data has.  So `kvdbctl readdress` puts this
file next to the log of each member::

    <data directory>/log/moves    {"2": {"old": ["http://10.0.0.2:1"], "new": "..."}}

Rules: `new` stands for each URL in `old`, and for no other, so the file does not affect
a URL that the member is given later; it is removed once the log has recorded the new
URLs and the store has them on disk (`kvdb.core.node.members.member_upkeep`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from attrs import asdict, frozen

from kvdb.common.json_fields import parse_json
from kvdb.core.wal.filesystem import FileSystem, replace_file

MOVES_FILE: Final = "moves"

FORMER_URLS: Final = "former-urls"
"""
The name of the file in which `kvdb.core.peer.former_urls` keeps the members' earlier
peer URLs, in the same format as `MovesFile`.
"""

MAX_MOVES_BYTES: Final = 16 << 20
"""The most bytes that are read from a file of changed peer URLs (see `MovesFile`)."""


class InvalidMoves(Exception):
    """
    The file with the members' new peer URLs is damaged; the message says what to do.
    """


@frozen(slots=True)
class Move:
    """
    A change of one member's peer URL, made while the cluster was stopped.

    @ivar old: the peer URLs that the member has, or had, in the stored membership.
    @ivar new: the peer URL at which the member is now.
    """

    old: tuple[str, ...]
    new: str


Moves = Mapping[int, Move]
"""The changes of peer URLs that `kvdbctl readdress` has made, by member id."""


def moved_url(moves: Moves, node_id: int, url: str) -> str:
    """
    Return the current peer URL of member `node_id`, whose URL in the stored membership
    is `url`: the new URL if `moves` replaces that one, and otherwise `url`.
    """
    move = moves.get(node_id)
    return url if move is None or url not in move.old else move.new


def _encode(moves: Moves) -> bytes:
    text = json.dumps({str(node): asdict(moves[node]) for node in sorted(moves)})
    return text.encode()


@frozen(slots=True)
class MovesFile:
    """
    The file next to a log that holds the members' new peer URLs after `kvdbctl
    readdress`.

    @ivar directory: the log's directory.
    """

    filesystem: FileSystem
    directory: str
    name: str = MOVES_FILE

    @property
    def path(self) -> str:
        """The path of the file of changed peer URLs, in the log's directory."""
        return f"{self.directory}/{self.name}"

    def read(self) -> dict[int, Move]:
        """
        Return the changes of peer URLs by member id; empty if the file does not exist.

        @raise InvalidMoves: the file is damaged.
        """
        if not self.filesystem.exists(self.path):
            return {}
        file = self.filesystem.open(self.path)
        try:
            data = file.read(0, MAX_MOVES_BYTES)
        finally:
            file.close()
        try:
            return {
                int(node): Move(tuple(map(str, move["old"])), str(move["new"]))
                for node, move in parse_json(data).items()
            }
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise InvalidMoves(
                f"{self.path} is damaged: remove it, and run kvdbctl readdress again"
            ) from error

    def write(self, moves: Moves) -> None:
        """
        Replace the content of the file of changed peer URLs with `moves`, atomically
        and durably.
        """
        replace_file(self.filesystem, self.path, _encode(moves))

    async def save_later(self, moves: Moves) -> None:
        """
        Replace the file's content with `moves` at once, or remove the file if there are
        none, and then sync outside the reactor thread.  Unlike with `write`, a power
        failure before the end may leave the file damaged.
        """
        if moves:
            with closing(self.filesystem.open(f"{self.path}.new")) as file:
                file.truncate(0)
                file.write(0, _encode(moves))
                # Renamed before the wait, so that calls that overlap keep their order.
                self.filesystem.rename(file.path, self.path)
                await file.sync_later()
        elif self.filesystem.exists(self.path):
            self.filesystem.remove(self.path)
        await self.filesystem.sync_directory_later(self.directory)

    def remove(self) -> None:
        """Remove the file of changed peer URLs durably, if it exists."""
        if self.filesystem.exists(self.path):
            self.filesystem.remove(self.path)
            self.filesystem.sync_directory(self.directory)
