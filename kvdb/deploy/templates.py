"""
The names and the texts of the files in a machine's directory and in a profile's.

Rule: the files of a directory refer to each other by relative paths, so that the
directory works wherever it is copied.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from importlib.resources import files
from typing import Final
from urllib.parse import unquote

from kvdb.backup.storage.destination import check_url, is_url
from kvdb.backup.storage.interface import StorageError
from kvdb.deploy.errors import DeployError
from kvdb.deploy.record import Machine, Record, toml_lines

CA_FILE: Final = "ca.crt"
CONFIG_FILE: Final = "kvdb.toml"
ACCOUNTS_FILE: Final = "initial-accounts.toml"
MACHINE_FILE: Final = "machine.toml"
PROFILE_NAME: Final = "profile.toml"
MEMBER_PAIR: Final = ("member.crt", "member.key")
CLIENT_PAIR: Final = ("client.crt", "client.key")
DATA_NAME: Final = "data"
MEMBER_UNIT: Final = "kvdb.service"
UNIT_FILES: Final = (MEMBER_UNIT, "kvdb-backup.service", "kvdb-backup.timer")

ENV_PATH: Final = "/etc/kvdb/kvdb.env"
"""The optional file from which the member's unit reads environment variables."""

USUAL_BIN_DIR: Final = "/opt/kvdb/bin"
"""The directory of kvdb's programs in the manual and in the templates of the units."""

HOME_DIRECTORIES: Final = ("/home/", "/root/", "/run/user/")
"""The directories that systemd's `ProtectHome` hides from a service."""

_TEMPORARY_DIRECTORIES: Final = ("/tmp/", "/var/tmp/")


def config_text(record: Record, machine: Machine) -> str:
    """Return the configuration file of the member on `machine`."""
    certificate, key = MEMBER_PAIR
    current = [one.peer_url for one in record.machines]
    place = {
        "peer-url": machine.peer_url,
        "cluster": current if machine.joined_as else record.founders,
        "join": bool(machine.joined_as),
        "port": record.port,
        "advertise-client-url": record.client_url(machine),
        "data-dir": DATA_NAME,
    }
    tls = {"cert-file": certificate, "key-file": key, "trusted-ca-file": CA_FILE}
    peer_tls = {f"peer-{name}": value for name, value in tls.items()}
    return (
        f'# The member on {machine.host}.  "kvdb --help" lists all options.\n'
        + toml_lines(place)
        + (listen_lines(record.listen_host) if record.listen_host else "")
        + "\n# Clients log in with a password, or with a certificate from the CA.\n"
        + toml_lines(tls | {"initial-accounts": ACCOUNTS_FILE})
        + "\n# Members verify each other's certificates.\n"
        + toml_lines(peer_tls | {"peer-client-cert-auth": True})
        + (_backup_lines(record.backup_url) if record.backup_url else "")
    )


def _backup_lines(url: str) -> str:
    comment = f"Continuous backup.  The service reads AWS_* variables from {ENV_PATH}."
    return f"\n# {comment}\n" + toml_lines({"backup-url": url})


def backup_directory(url: str) -> str | None:
    """
    Return the directory that the `--backup-url` of a service names; None for S3.

    @raise DeployError: the URL is invalid, or a unit cannot name its directory.
    """
    try:
        check_url(url)
    except StorageError as error:
        raise DeployError(f"backup-url: {error}") from None
    if url.startswith("s3://"):
        return None
    path = unquote(re.sub("^file://(localhost)?", "", url)) if is_url(url) else url
    if not _is_unit_path(path) or {".", ".."} & set(path.split("/")):
        raise DeployError(
            f"backup-url: a service cannot use {path!r}: use an absolute path without"
            " quotes, backslashes, $ and the parts . and .."
        )
    return path


def _is_unit_path(path: str) -> bool:
    return path.startswith("/") and path.isprintable() and not set(path) & set("\"'\\$")


def with_addresses(config: str, options: Mapping[str, object]) -> str:
    """
    Replace a member's own URLs in the text of its configuration by those in `options`,
    and keep the user's other edits.
    """
    lines = config.splitlines(keepends=True)
    for number, line in enumerate(lines):
        name = line.partition("=")[0].strip()
        if name in ("peer-url", "advertise-client-url") and name in options:
            lines[number] = toml_lines({name: options[name]})
    return "".join(lines)


def listen_lines(address: str) -> str:
    """Return the options that make a member listen at `address` on both ports."""
    return toml_lines({"listen-host": address, "listen-peer-host": address})


def machine_text(machine: Machine) -> str:
    """Return the file that tells `install` which member a directory belongs to."""
    values = {
        "host": machine.host,
        "peer-url": machine.peer_url,
        "installation": machine.installation,
    }
    return '# "kvdbctl install" recognizes the member by this.\n' + toml_lines(values)


def profile_text(endpoints: Sequence[str], **credentials: str) -> str:
    """Return a profile with `credentials`, or else with the client certificate."""
    credentials = credentials or dict(zip(("cert", "key"), CLIENT_PAIR, strict=True))
    return toml_lines({"endpoints": list(endpoints), "cacert": CA_FILE, **credentials})


def with_endpoints(profile: str, endpoints: Sequence[str]) -> str:
    """Replace the endpoints in the text of a profile, and keep the user's edits."""
    line = toml_lines({"endpoints": list(endpoints)}).rstrip()
    # An IPv6 address has a closing bracket inside the quotes.
    pattern = r"""^endpoints\s*=\s*\[(?:"[^"]*"|'[^']*'|#.*\n|[^]"'#])*\]"""
    return re.sub(pattern, lambda _: line, profile, count=1, flags=re.MULTILINE)


def check_bin_dir(path: str) -> str:
    """
    Return `path` if a systemd unit can run programs from that directory.

    @raise DeployError: the path is relative, or has a character that systemd refuses.
    """
    if not _is_unit_path(path):
        raise DeployError(
            f"systemd cannot run programs in {path!r}: use an absolute path without"
            f" quotes, backslashes and $, such as {USUAL_BIN_DIR}"
        )
    return path.rstrip("/")


def unit_text(
    name: str, bin_dir: str, needed: Sequence[str] = (), backups: str | None = None
) -> str:
    """
    Return the systemd unit `name`, for programs in `bin_dir`.

    @param needed: further directories that the programs need, such as Python's.
    @param backups: the directory of the continuous backup, to which the member writes.
    """
    text = (files("kvdb.deploy") / "units" / name).read_text(encoding="utf-8")
    escaped = check_bin_dir(bin_dir).replace("%", "%%")
    quote = '"' if " " in escaped else ""
    text = re.sub(
        rf"{USUAL_BIN_DIR}/(\w+)", lambda m: f"{quote}{escaped}/{m[1]}{quote}", text
    )
    if backups is not None and name == MEMBER_UNIT:
        # With the hyphen, the member starts even while the directory is missing.
        writable = f'ReadWritePaths="-{backups.replace("%", "%%")}"'
        text = text.replace("ProtectSystem=strict", f"ProtectSystem=strict\n{writable}")
        needed = [*needed, backups]
    # The sandbox must not hide the installation from the service.
    directories = [f"{one}/" for one in (bin_dir, *needed)]
    if any(one.startswith(HOME_DIRECTORIES) for one in directories):
        text = text.replace("ProtectHome=yes", "ProtectHome=read-only")
    if any(one.startswith(_TEMPORARY_DIRECTORIES) for one in directories):
        text = text.replace("PrivateTmp=yes", "PrivateTmp=no")
    return text
