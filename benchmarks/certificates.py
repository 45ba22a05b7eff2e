"""
Certificates for clusters that are measured with TLS.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Final

from attrs import frozen

from benchmarks.process import LOOPBACK, PATIENCE_SECONDS, run_to_end

SCRIPT: Final = Path(__file__).parent.parent / "scripts/certificates.sh"


@frozen(slots=True)
class Certificates:
    """A directory with a CA and one certificate, which all members share."""

    directory: Path

    @classmethod
    def create(cls, directory: Path) -> Certificates:
        """
        Create a CA, and a certificate for the loopback address, in `directory`.

        @raise Failed: the script that creates them failed.
        """
        run_to_end(["sh", str(SCRIPT), str(directory), LOOPBACK], PATIENCE_SECONDS)
        return cls(directory)

    @property
    def ca_file(self) -> Path:
        """The certificate of the CA."""
        return self.directory / "ca.crt"

    def client_context(self) -> ssl.SSLContext:
        """A TLS context that trusts the members."""
        return ssl.create_default_context(cafile=self.ca_file)

    def member_options(self) -> list[str]:
        """
        The options, equal in kvdb and etcd, for TLS on the client port and for mutual
        TLS between members.
        """
        certificate = str(self.directory / f"{LOOPBACK}.crt")
        key = str(self.directory / f"{LOOPBACK}.key")
        return [
            *("--cert-file", certificate, "--key-file", key),
            *("--peer-cert-file", certificate, "--peer-key-file", key),
            *("--peer-trusted-ca-file", str(self.ca_file), "--peer-client-cert-auth"),
        ]
