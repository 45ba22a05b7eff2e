"""What an embedded member reports to its application: where it listens, and its end."""

from __future__ import annotations

from typing import NamedTuple


class StartError(Exception):
    """An embedded member could not start or become ready; the message says why."""


class Exit(NamedTuple):
    """
    The end of an embedded member.

    @ivar reason: why the member ended, for people.
    @ivar is_final: whether the member was removed or has diverged, and so cannot start
        on its data again.
    """

    reason: str
    is_final: bool = False


class Listening(NamedTuple):
    """
    How to reach a member that has opened its ports.

    @ivar url: the URL for clients.
    @ivar peer_url: the URL for other members.
    @ivar addresses: the IP address and port of each TCP listener for clients.
    @ivar same_ports: the options with which a restart gets the same ports for clients.
    @ivar ca_files: the files among which the CA of the member's certificate may be.
    @ivar client_files: a certificate and key to present to the member; empty unless the
        member requires a certificate from its clients.
    @ivar login_suffices: whether accounts end that requirement.
    """

    url: str
    peer_url: str
    addresses: list[tuple[str, int]]
    same_ports: dict[str, str]
    ca_files: list[str]
    client_files: list[str]
    login_suffices: bool
