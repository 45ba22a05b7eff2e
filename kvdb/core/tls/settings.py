"""
The files that TLS uses, as given in the options.
"""

from __future__ import annotations

from attrs import frozen

from kvdb.core.tls.policy import DEFAULT_POLICY, TLSPolicy


@frozen(slots=True, kw_only=True)
class TLSFiles:
    """
    The paths of the TLS files of one port, for clients or for peers.

    @ivar prefix: the prefix of the options' names: empty for clients, `peer-` for
        peers.
    @ivar cert: the certificate, with any intermediate ones up to its CA.
    @ivar key: the certificate's private key.
    @ivar ca: the trusted CAs; None if no certificate is requested.
    @ivar client_cert_auth: the connecting side must present a certificate.
    @ivar is_login: whether a client's certificate logs it in.
    @ivar policy: the versions and cipher suites with which the files are used.
    """

    prefix: str
    cert: str
    key: str
    ca: str | None
    client_cert_auth: bool
    is_login: bool = True
    policy: TLSPolicy = DEFAULT_POLICY

    @property
    def paths(self) -> list[str]:
        """The paths of the certificate, the key and, if there is one, the CA file."""
        return [p for p in (self.cert, self.key, self.ca) if p is not None]
