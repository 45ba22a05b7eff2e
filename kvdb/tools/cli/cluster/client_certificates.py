"""
`status --check`: finds the clients' certificates that are about to expire.

No member can warn of these, so the check reads the files: the certificate that it uses
itself, and with an administrator's profile, those from `cert issue`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from ssl import PEM_cert_to_DER_cert
from typing import Any, Final

from kvdb.client.network.trust import CERTIFICATE, read_pem
from kvdb.common.escaping import shell_word
from kvdb.common.saved_text import plain_pem
from kvdb.tools.cli.runtime.options import profile_in_use, profile_path
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import CLIENT_EXPIRY_NOTICE, administrator_path

_VALIDITY: Final = re.compile(
    rb"\x30[\x1e\x20\x22]" + 2 * rb"(?:\x17\x0d|\x18\x0f)(\d{12}|\d{14})Z"
)
"""
Matches the two times of a certificate in DER (RFC 5280, 4.1.2.5).  The one-file kvdbctl
has no `cryptography` to read them.
"""


def certificate_findings(options: dict[str, Any], now: datetime) -> Iterator[str]:
    """
    Yield a line for each certificate that needs a person at the time `now`.

    @param options: the options that all commands have, such as `profile`.
    """
    directory = administrator_path(profile_path(options))
    own = options.get("cert") or profile_in_use(options, os.environ.get).cert
    try:
        # A pipe can be read only once, and the client needs it.
        if own and os.path.isfile(own) and (ending := _ending(*_validity(own), now)):
            yield (
                f"this check's own certificate, {own}, {ending}: renew it, with"
                " kvdbctl cert issue NAME --renew for a client, or kvdbctl cert renew"
                " for a machine or the administrator"
            )
        if directory is not None:
            yield from _issued_findings(directory, now)
    except (DeployError, OSError, ValueError) as error:
        yield f"the certificates cannot be checked: {error}.  Restore that file"


def _validity(path: str) -> tuple[datetime, datetime]:
    """Return when the first certificate in a PEM file begins and ends."""
    pem = CERTIFICATE.search(plain_pem(read_pem(path) or b""))
    found = pem and _VALIDITY.search(PEM_cert_to_DER_cert(pem[0].decode()))
    if not found:
        raise ValueError(f"{path} has no PEM certificate")
    return _time_of(found[1].decode()), _time_of(found[2].decode())


def _time_of(digits: str) -> datetime:
    century = "" if len(digits) == 14 else "20" if digits < "50" else "19"
    return datetime.strptime(century + digits, "%Y%m%d%H%M%S").replace(tzinfo=UTC)


def _issued_findings(path: Path, now: datetime) -> Iterator[str]:
    # These load cryptography, which only an administrator's check should need.
    from kvdb.tools.cli.machines.cert import can_renew
    from kvdb.tools.deploy.administrator import Administrator
    from kvdb.tools.deploy.authority import read_certificates
    from kvdb.tools.deploy.templates import CLIENT_PAIR

    # Taking the directory's lock would make the check fail during an `apply`.
    admin = Administrator(path, now)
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
            problem = _ending(
                certificate.not_valid_before_utc, certificate.not_valid_after_utc, now
            )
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


def _ending(start: datetime, end: datetime, now: datetime) -> str | None:
    """Say when a certificate ends, if that is soon or past."""
    # Only the last quarter of its life counts, as for a member's certificate.
    # Otherwise a short-lived certificate would fail the check even right after its
    # renewal.
    notice = min(CLIENT_EXPIRY_NOTICE, (end - start) / 4)
    if end - now > notice:
        return None
    return f"{'expires' if now < end else 'expired'} on {end:%Y-%m-%d}"
