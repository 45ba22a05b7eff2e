"""
Whom a member serves while it has no access control, as in the protected mode of Redis.

Listening only on the loopback, as etcd does, would lock out the clients of a cluster
whose accounts no option shows.  Requiring a certificate in the handshake would lock out
its passwords and probes.  So each request is checked instead.

Rules:

* Accounts or an access file end this protection, also at run time.  A member may not
  have applied that yet, so it passes a read barrier before it refuses a request.
* A client that would then be refused cannot disable accounts.
* Probes, metrics and the status, which show no key, are served to everybody.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from kvdb.core.peer.addresses import is_loopback

ONLY_THIS_MACHINE: Final = (
    "this member has no access control, so it serves only its own machine: enable"
    " accounts there (kvdbctl auth enable), or start it with --listen-host to let"
    " everyone read and write all keys"
)
ONLY_CERTIFICATES: Final = (
    "this member has no access control, so it serves only clients with a certificate"
    " from its --trusted-ca-file: present one, or enable accounts with one"
)

_BEFORE_DISABLING: Final = {
    ONLY_THIS_MACHINE: "serves only its own machine: repeat this call there",
    ONLY_CERTIFICATES: "serves only clients with a certificate from its"
    " --trusted-ca-file: repeat this call with one (kvdbctl cert issue root)",
}

UNPROTECTED_CALLS: Final = frozenset(
    {
        "grpc.health.v1.Health/Check",
        "grpc.health.v1.Health/Watch",
        "etcdserverpb.Maintenance/Status",
    }
)
"""The methods of etcd's API that are served to everybody."""


@define(slots=True, eq=False, kw_only=True)
class Protection:
    """
    The clients that a member without access control serves.

    @ivar is_local: whether a client must be on this machine.
    @ivar requires_certificate: whether a client over TLS must have a certificate, with
        which it may be anywhere.
    @ivar own_address: the IP address at which the member listens, which is also the
        one from which this machine's clients connect to it.
    """

    is_local: bool
    requires_certificate: bool
    own_address: str = ""

    def objection(self, address: str, has_certificate: bool | None) -> str:
        """
        Return why the client at the IP `address` is refused; empty if it is served.

        @param has_certificate: whether it has a verified one; None without TLS.
        """
        if self.requires_certificate and has_certificate is not None:
            return "" if has_certificate else ONLY_CERTIFICATES
        if self.is_local and address != self.own_address and not is_loopback(address):
            return ONLY_THIS_MACHINE
        return ""

    def objection_to_disabling(self, address: str, has_certificate: bool | None) -> str:
        """Return why a client would lock itself out by disabling accounts, if so."""
        objection = self.objection(address, has_certificate)
        return objection and (
            "accounts stay enabled, because you could not enable them again.  Without"
            f" them, this member {_BEFORE_DISABLING[objection]}"
        )
