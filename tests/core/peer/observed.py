"""Peers whose lost connections a test can see."""

from kvdb.core.peer.peers import Peers


class ObservedPeers(Peers):
    """Calls its handler's `disconnected` for each connection that it did not close."""

    def link_lost(self, link):
        super().link_lost(link)
        if self.running:
            self._handler.disconnected(link.node_id)

    def _inbox_lost(self, inbox, ours):
        is_newest = self._inboxes.get(inbox.node_id) is inbox
        super()._inbox_lost(inbox, ours)
        if is_newest and self.running and not ours:
            self._handler.disconnected(inbox.node_id)
