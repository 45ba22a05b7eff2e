"""
Lets a founder that has only waited use its data directory for another cluster.

A founder records its cluster before it meets any peer.  Until it votes or gets data, it
follows a corrected `--cluster` or `--id`.  If another cluster holds it back
(`kvdb.core.node.members.other_clusters`), it leaves a note, and then follows `--join`
too::

    <data directory>/log/HELD_BACK    the ids of its instance and its cluster

Rules:

* Only a directory without any entry from a leader is emptied.
* Without the note, a founder ignores `--join`.  Some scripts pass it at every restart,
  and so do the configurations from `kvdbctl`.  If all joined, none would found.
* The instance id, the term and the vote stay, so the member forgets nothing that it has
  told a peer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

from attrs import frozen
from twisted.logger import Logger

from kvdb.core.node.storage.founding_file import FoundingFile
from kvdb.core.raft.messages import NO_NODE, HardState
from kvdb.core.store.engine.base import Engines
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import BOOTSTRAP_INDEX
from kvdb.core.wal.filesystem import DiskFull, FileSystem, SyncFailed, replace_file
from kvdb.core.wal.log import WalIdentity, WriteAheadLog

log = Logger(namespace="kvdb.server")


@frozen(slots=True)
class HeldBackNote:
    """The file that says that the founder with the directory `data_dir` held back."""

    filesystem: FileSystem
    data_dir: str

    @property
    def _path(self) -> str:
        return f"{self.data_dir}/log/HELD_BACK"

    def exists(self) -> bool:
        """Whether the data directory has the note."""
        return self.filesystem.exists(self._path)

    def write(self, identity: WalIdentity) -> None:
        """Leave the note.  Its sync delays no client, since the member serves none."""
        try:
            replace_file(self.filesystem, self._path, _text(identity))
        except (DiskFull, OSError, SyncFailed) as error:
            log.warn("--join will need an empty --data-dir: {error}", error=error)

    def check(self, wal: WriteAheadLog) -> bool:
        """
        Return whether the member whose log is `wal` has held back from the cluster that
        the log names, and still has no data.  Remove the note once it has data.
        """
        if not self.exists():
            return False
        identity = wal.identity
        if not identity or identity.installing or wal.last_index() > BOOTSTRAP_INDEX:
            self.filesystem.remove(self._path)
            return False
        expected = _text(identity)
        with closing(self.filesystem.open(self._path)) as file:
            return file.read(0, len(expected)) == expected


def _text(identity: WalIdentity) -> bytes:
    return b"%016x %016x\n" % (identity.instance_id, identity.cluster_id)


def has_only_waited(
    filesystem: FileSystem, wal: WriteAheadLog, engines: Callable[[], Engines]
) -> bool:
    """
    Whether the member whose log is `wal` is a founder without a vote and without data.

    @param engines: returns the engines of the store, which must not be open.
    """
    identity = wal.identity
    if identity is None or identity.installing or wal.last_index() > BOOTSTRAP_INDEX:
        return False
    # Under another id, it could give its vote a second time.
    if wal.hard_state.vote != NO_NODE:
        return False
    # The logs of joining and of restored members are just as short.
    if FoundingFile(filesystem, wal.directory, identity).read() is None:
        return False
    # Beside a damaged or outdated log, the store may be the last copy of the data.
    with closing(Store.open(engines())) as store:
        return store.has_no_data(wal.last_index())


def undo_founding(wal: WriteAheadLog, engines: Engines, new: WalIdentity) -> None:
    """
    Remove a cluster's initial state from a founder's log and store, and give the member
    the identity `new`.

    These are the steps of a first start in reverse order.  So a crash leaves what an
    interrupted first start leaves, and the next start can go either way.
    """
    assert wal.identity is not None, "a founder has an identity"
    wal.reset(0, 0, HardState(wal.hard_state.term, wal.hard_state.vote, 0))
    wal.set_identity(wal.identity)  # syncs the reset
    with closing(engines.open()) as engine:
        batch = WriteBatch(engine)
        batch.changes.update({key: None for key, _ in engine.scan(b"", b"\xff")})
        batch.write()
        engine.flush()
    # The members of another cluster have the same ids, but other instance ids.  A
    # failed sync is reported by the next call.
    wal.note_peer_starts({}).addErrback(lambda _: None)
    wal.set_identity(new)
