"""
`status --check`: finds the clients' certificates that are about to expire.

No member can warn of these, so the check reads the files: the certificate that it uses
itself, and with an administrator's profile, those from `cert issue`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

from cryptography import x509

from kvdb.cli.machines.cert import CLIENT_EXPIRY_NOTICE, can_renew
from kvdb.cli.runtime.options import profile_in_use, profile_path
from kvdb.common.escaping import shell_word
from kvdb.deploy.administrator import Administrator, administrator_path
from kvdb.deploy.authority import read_certificates
from kvdb.deploy.errors import DeployError
from kvdb.deploy.templates import CLIENT_PAIR


def certificate_findings(options: dict[str, Any], now: datetime) -> Iterator[str]:
    """
    Yield a line for each certificate that needs a person at the time `now`.

    @param options: the options that all commands have, such as `profile`.
    """
    directory = administrator_path(profile_path(options))
    own = options.get("cert") or profile_in_use(options, os.environ.get).cert
    try:
        # A pipe can be read only once, and the client needs it.
        chain = read_certificates(Path(own)) if own and os.path.isfile(own) else []
        if chain and (ending := _ending(chain[0], now)):
            yield (
                f"this check's own certificate, {own}, {ending}: renew it, with"
                " kvdbctl cert issue NAME --renew for a client, or kvdbctl cert renew"
                " for a machine or the administrator"
            )
        if directory is not None:
            # Taking the directory's lock would make the check fail during an `apply`.
            yield from _issued_findings(Administrator(directory, now))
    except (DeployError, OSError) as error:
        yield f"the certificates cannot be checked: {error}.  Restore that file"


def _issued_findings(admin: Administrator) -> Iterator[str]:
    ending_with_ca = []
    for user in admin.record.clients:
        directory = admin.client_path(user)
        try:
            certificate = read_certificates(directory / CLIENT_PAIR[0])[0]
        except FileNotFoundError:
            continue  # the files were deleted, or moved to the client
        except (DeployError, OSError) as error:
            problem: str | None = f"cannot be read ({error})"
        else:
            problem = _ending(certificate, admin.now)
            if problem and not can_renew(admin, certificate):
                ending_with_ca.append(user)
                continue
        if problem:
            name, files = shell_word(user), shell_word(str(directory))
            yield (
                f"the certificate of the client {user} {problem}: run kvdbctl cert"
                f" issue {name} --renew, and copy the files to the client.  To retire"
                f" the client instead, run kvdbctl user delete {name}, take it out of"
                f" clients in cluster.toml, and run rm -r {files}"
            )
    if ending_with_ca:
        yield (
            f"the clients' certificates for {', '.join(ending_with_ca)} end with their"
            " CA: run kvdbctl cert rotate-ca"
        )


def _ending(certificate: x509.Certificate, now: datetime) -> str | None:
    """Say when `certificate` ends, if that is soon or past."""
    end = certificate.not_valid_after_utc
    # Only the last quarter of its life counts, as for a member's certificate.
    # Otherwise a short-lived certificate would fail the check even right after its
    # renewal.
    notice = min(CLIENT_EXPIRY_NOTICE, (end - certificate.not_valid_before_utc) / 4)
    if end - now > notice:
        return None
    return f"{'expires' if now < end else 'expired'} on {end:%Y-%m-%d}"
