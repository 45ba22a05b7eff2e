"""
Tells the other members that they have contradicted this member's committed entries.

Such a member exits, and refuses every later start.  The others serve on without those
entries, so only their status can tell an operator that acknowledged writes are missing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvdb.common.manual import manual_page
from kvdb.core.peer.addresses import tcp_dial
from kvdb.core.peer.exchanges import Exchanges
from kvdb.core.wal.log import WalIdentity
from kvdb.server.host import Host
from kvdb.server.rejoin.asker import Asker
from kvdb.server.rejoin.directory import describe
from kvdb.server.security import Security

TELL_SECONDS: Final = 2.0
"""The longest that a member delays its exit in order to tell others of a conflict."""


def why_refused(data_dir: str) -> str:
    """Return the message with which a start on a conflicting directory ends."""
    return (
        f"{data_dir} has committed entries that other members have contradicted, so"
        " it may hold the last copy of acknowledged writes.  No member starts on it:"
        f" see {manual_page('guides/troubleshooting.md', 'Conflicting members')}"
    )


async def tell_members(
    host: Host, security: Security, url: str, identity: WalIdentity, urls: Sequence[str]
) -> None:
    """Tell the members at `urls` that the log of the member at `url` has a conflict."""
    exchanges = Exchanges(host.reactor, security.dial(tcp_dial(host.reactor)))
    request = describe(url, identity, has_data=True)
    try:
        await Asker(host.reactor, exchanges, urls).ask(request, TELL_SECONDS)
    finally:
        # This also runs if the coroutine is garbage collected, and must not wait then.
        closed = exchanges.close()
    await closed
