"""
A member that belongs to a Python application.  See docs/guides/embedding.md.

::

    with kvdb.embed.start("data/") as member:
        member.client().put("/greeting", "hello")

Begin with `member`, and then read `process`.

::

    member                  `start`, and the `Member` that it returns
    process, supervisor     start the child process, and restart it
    child, lifeline         the child's entry point, and its end with the application
    reports, forwarded_log  what the child tells the application
    in_process, guest_host  a member in the reactor of a Twisted application
    options, values         keyword arguments as options of a member
    ports, trust            reserved ports, and the TLS settings of clients

Rules: importing this package imports only the standard library, so that an application
does not pay for the server, which runs in a child process.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from kvdb.embed.member import Member, start
from kvdb.embed.reports import Exit, StartError
from kvdb.embed.values import Option, plain_options

if TYPE_CHECKING:
    from kvdb.embed.in_process import MemberService

__all__ = ["Exit", "Member", "Option", "StartError", "service", "start"]


def service(
    data_dir: str | os.PathLike[str],
    *,
    reactor: Any = None,
    use_environment: bool = False,
    **options: Option,
) -> MemberService:
    """
    Create a Twisted service that runs a member in the application's own reactor.

    @param reactor: by default, the global reactor.
    @param use_environment: whether `KVDB_*` environment variables set options too.
    @param options: the member's options, as for `start`.
    @raise StartError: an option is unknown or invalid.
    """
    from kvdb.embed.in_process import MemberService
    from kvdb.embed.options import parse_options

    if reactor is None:
        from twisted.internet import reactor as global_reactor

        reactor = global_reactor
    environment = os.environ if use_environment else {}
    return MemberService(
        reactor, parse_options(plain_options(data_dir, options), environment)
    )
