"""Whole members in virtual time that back up to a real `Place` in memory."""

from kvdb.core.backup.encryption import Identities
from kvdb.core.backup.place import Place, VolatileNotes
from kvdb.core.backup.storage.encrypted import EncryptedStorage
from kvdb.core.node.backup.place_destination import PlaceDestination
from tests.core.backup.memory import MemoryStorage
from tests.core.backup.shipped import state_of
from tests.core.node.backup.reporting import Reporting


class BackedUp(Reporting):
    """
    A cluster in which each member has its own writer, and at most the public `key`.

    @ivar readable: the place, as someone with the private key reads it.
    """

    def __init__(self, size=1, place=None, check_seconds=0.0, key=None, **settings):
        self.place, self.check_seconds = place or MemoryStorage(), check_seconds
        identities = Identities.of(key.environ if key else {})
        self.readable = EncryptedStorage(self.place, identities)
        settings["backup_recipients"] = (key.public,) if key else ()
        super().__init__(size, None, **settings)
        self.notes = {node_id: VolatileNotes() for node_id in self.machines}
        for node_id in self.machines:
            self.reopen(node_id)

    def reopen(self, node_id, recipients=None):
        if recipients is None:
            recipients = self.settings.backup_recipients
        storage = EncryptedStorage(self.place, Identities(""), recipients)
        place = Place(storage, self.notes[node_id])
        destination = PlaceDestination(place, self.check_seconds)
        return self.restart(node_id, destination, backup_recipients=recipients)

    def back_up(self, key=b"k"):
        self.put(self.leader(), key, b"v")
        self.wait(1.5)

    def state(self):
        return state_of(self.leader().store)
