"""
Installs a machine's directory on that machine, as a systemd service.

Rules:

* Everything that can be refused is checked before anything is changed.
* Installing again is safe.  It replaces the certificates and the profile, and keeps the
  configuration and the units, which the operator may have edited.  If the member has
  moved, its own URLs are changed in the configuration.
* `machine.toml` is written after the other files and before the member starts.  So an
  interrupted replacement can be repeated, and a finished one moves no data aside again.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from kvdb.deploy import templates
from kvdb.deploy.authority import read_certificates, read_pair
from kvdb.deploy.errors import DeployError
from kvdb.deploy.files import (
    PRIVATE_MODE,
    PUBLIC_MODE,
    move_aside,
    read_text,
    write_file,
)
from kvdb.deploy.hosts import is_local, parse_host
from kvdb.deploy.record import read_toml
from kvdb.deploy.system import System
from kvdb.deploy.templates import (
    ACCOUNTS_FILE,
    CA_FILE,
    CLIENT_PAIR,
    CONFIG_FILE,
    DATA_NAME,
    MACHINE_FILE,
    MEMBER_PAIR,
    MEMBER_UNIT,
    PROFILE_NAME,
    UNIT_FILES,
)

SERVICE_USER: Final = "kvdb"
ETC_DIRECTORY: Final = "/etc/kvdb"
STATE_DIRECTORY: Final = "/var/lib/kvdb"
UNIT_DIRECTORY: Final = "/etc/systemd/system"

_SECRET_FILES: Final = (MEMBER_PAIR[1], CLIENT_PAIR[1], ACCOUNTS_FILE)
_COPIED_FILES: Final = (
    CA_FILE,
    *MEMBER_PAIR,
    *CLIENT_PAIR,
    ACCOUNTS_FILE,
    PROFILE_NAME,
)


class Installer:
    """
    Installs the machine's directory `source`.

    @param bin_dir: the directory of the programs that the units run.
    @param report: called with a sentence about each thing that was done.
    """

    def __init__(
        self,
        source: Path,
        system: System,
        bin_dir: str,
        now: datetime,
        report: Callable[[str], None],
    ) -> None:
        self._source = source
        self._system = system
        self._bin_dir = bin_dir
        self._now = now
        self._report = report
        self._etc = self._on_disk(ETC_DIRECTORY)

    def install(self, replace: bool, keep_data: bool = False) -> None:
        """
        Install the files, and start the member or make it reload them.

        @param replace: whether to move the data of a different member aside.
        @param keep_data: whether data that no installed member owns is this member's.
        @raise DeployError: the directory or the machine is unsuitable, or a step fails.
        """
        machine = self._check_source()
        self._check_system(replace)
        marker = self._etc / MACHINE_FILE
        installed = read_toml(marker) if marker.exists() else {}
        is_new = installed.get("installation") != machine["installation"]
        has_moved = installed.get("peer-url") != machine.get("peer-url")
        # The new files, by path.  Building them completes the checks.
        texts = {self._etc / n: read_text(self._source / n) for n in _COPIED_FILES}
        config = self._etc / CONFIG_FILE
        if is_new or not config.exists():
            texts[config] = self._fitted(
                self._config_text(), machine["host"], self._source / CONFIG_FILE
            )
        elif has_moved:
            options = read_toml(self._source / CONFIG_FILE)
            moved = templates.with_addresses(read_text(config), options)
            texts[config] = self._fitted(moved, machine["host"], config)
        if not is_new:
            self._check_not_outdated()
        elif not replace:
            self._check_vacant(installed, keep_data)
        url = read_toml(self._source / CONFIG_FILE).get("backup-url")
        backups = None if url is None else templates.backup_directory(str(url))
        for name in UNIT_FILES:
            path = self._on_disk(UNIT_DIRECTORY) / name
            if is_new or not path.exists():
                needed = [sys.base_prefix, str(Path(__file__).resolve().parent)]
                texts[path] = templates.unit_text(name, self._bin_dir, needed, backups)
        texts[marker] = read_text(self._source / MACHINE_FILE)
        # A member that was set up by hand has no machine.toml, but may use these files.
        foreign = [path for path in texts if is_new and _differs(path, texts[path])]
        if foreign and not replace:
            raise DeployError(
                f"{foreign[0]} exists, and is not from this directory: add --replace to"
                " move it aside"
            )

        owner = self._service_user()
        if backups is not None:
            self._create_backup_directory(self._on_disk(backups), owner)
        if is_new and replace:
            self._retire_member()
        self._write(texts, owner, keep_previous=is_new)
        if config not in texts:
            self._report(
                f"Installed the certificates and the profile, and kept {config}."
            )
        self._start(restart=is_new or has_moved)

    def _on_disk(self, path: str) -> Path:
        return self._system.root / path.lstrip("/")

    def _check_source(self) -> dict[str, Any]:
        """Check that the directory is complete, and return its `machine.toml`."""
        source = self._source
        for name in (MACHINE_FILE, CONFIG_FILE, *_COPIED_FILES):
            if not (source / name).is_file():
                raise DeployError(
                    f"{source / name} is missing: name a complete copy of a directory"
                    ' kvdb-HOST that "kvdbctl init" has written'
                )
        trusted = [one.subject for one in read_certificates(source / CA_FILE)]
        for certificate, key in (MEMBER_PAIR, CLIENT_PAIR):
            pair = read_pair(source / certificate, source / key)
            if pair.certificate.issuer not in trusted:
                raise DeployError(
                    f"{source / certificate} is not from a CA in {CA_FILE}: copy the"
                    " whole directory again"
                )
            if pair.has_expired(self._now):
                raise DeployError(
                    f"{source / certificate} has expired: check this machine's clock,"
                    ' or run "kvdbctl cert renew" and copy the directory again'
                )
        for name in (PROFILE_NAME, ACCOUNTS_FILE):
            read_toml(source / name)
        machine = read_toml(source / MACHINE_FILE)
        if not all(isinstance(machine.get(n), str) for n in ("host", "installation")):
            raise DeployError(f"{source / MACHINE_FILE} is damaged: copy it again")
        return machine

    def _check_system(self, replace: bool) -> None:
        if not self._system.is_superuser():
            problem = "installing a service requires root, so use sudo"
        else:
            try:
                self._system.run("systemctl", "daemon-reload")
            except DeployError as error:
                problem = f"systemd is not available ({error})"
            else:
                return
        # A relative path could begin with a hyphen, or be looked up in CDPATH.
        directory = shlex.quote(str(self._source.absolute()))
        program = shlex.quote(f"{self._bin_dir}/kvdb")
        command = f"cd {directory} && {program} --config {CONFIG_FILE}"
        if replace and (self._source / DATA_NAME).exists():
            aside = f"{DATA_NAME}.old-{self._now:%Y%m%d-%H%M%S}"
            command = command.replace(
                f" && {program}", f" && mv {DATA_NAME} {aside} && {program}"
            )
        raise DeployError(
            f"{problem}. To run the member from its directory instead, as any user:"
            f" {command}"
        )

    def _check_vacant(self, installed: dict[str, Any], keep_data: bool) -> None:
        """Refuse a machine that has another member, or data of unknown origin."""
        if installed:
            raise DeployError(
                f"this machine already has another member, for {installed.get('host')}:"
                " if that one has been removed from its cluster, add --replace, which"
                " moves its data aside"
            )
        data = self._data_directory()
        if _has_files(data) and not keep_data:
            raise DeployError(
                f"{data} already has data: add --replace to move it aside, or"
                " --keep-data if it is this member's, as after a restore"
            )

    def _check_not_outdated(self) -> None:
        """Refuse a copy from before a CA rotation, which would undo that rotation."""
        try:
            installed = read_certificates(self._etc / CA_FILE)
        except (FileNotFoundError, DeployError):
            return  # installing repairs the file
        offered = read_certificates(self._source / CA_FILE)
        # A rotation adds one CA after those that are trusted, and then drops the first.
        added = [one for one in offered if one not in installed]
        if installed[-1] not in offered:
            newest = offered[-1].not_valid_before_utc
            is_outdated = not added or newest < installed[-1].not_valid_before_utc
        else:
            is_outdated = offered[0] in added
        if is_outdated:
            raise DeployError(
                f"{self._source} is from before the last change of the CA on this"
                " machine: copy it again, from beside the administrator's directory"
                " that rotated the CA. To go back on purpose, first remove"
                f" {self._etc / CA_FILE}"
            )

    def _data_directory(self) -> Path:
        """Return the data directory that the new member's configuration names."""
        named = read_toml(self._source / CONFIG_FILE).get("data-dir", DATA_NAME)
        return self._on_disk(str(Path(STATE_DIRECTORY, str(named))))

    def _config_text(self) -> str:
        """Return the directory's configuration with absolute paths."""
        text = read_text(self._source / CONFIG_FILE)
        places = dict.fromkeys(_COPIED_FILES, ETC_DIRECTORY)
        for name, directory in (places | {DATA_NAME: STATE_DIRECTORY}).items():
            pattern = rf'^([\w-]+ *= *)"{re.escape(name)}"'
            text = re.sub(pattern, rf'\1"{directory}/{name}"', text, flags=re.MULTILINE)
        return text

    def _fitted(self, text: str, host: str, origin: Path) -> str:
        """
        Return the configuration `text`, which is derived from the file `origin`, with
        the addresses to listen at if this machine needs them.

        @raise DeployError: `host` is not this machine.
        """
        if any(
            name.startswith("listen") and "host" in name for name in read_toml(origin)
        ):
            return text
        addresses = self._system.own_addresses(parse_host(host))
        if not addresses:
            raise DeployError(
                f"{self._source} is for {host}, which is not an address of this"
                " machine. If that address is forwarded here, set listen-host and"
                f' listen-peer-host to "0.0.0.0" in {origin}'
            )
        if is_local(addresses[0]) and not is_local(host):
            # Debian and Ubuntu give a machine's own name the address 127.0.1.1, at
            # which no other machine could reach the member.
            everywhere = "::" if ":" in addresses[0] else "0.0.0.0"
            reason = f"{host} is {addresses[0]} here, so the member listens everywhere."
            self._report(reason)
            text += f"\n# {reason}\n{templates.listen_lines(everywhere)}"
        return text

    def _service_user(self) -> tuple[int, int]:
        """Return the ids of the service's user, which is created if it is missing."""
        if self._system.user_ids(SERVICE_USER) is None:
            self._system.run(
                *("useradd", "--system", "--user-group", "--home-dir", STATE_DIRECTORY),
                *("--shell", "/usr/sbin/nologin", SERVICE_USER),
            )
        ids = self._system.user_ids(SERVICE_USER)
        if ids is None:
            raise DeployError(f"useradd has not created the user {SERVICE_USER}")
        return ids

    def _create_backup_directory(self, path: Path, owner: tuple[int, int]) -> None:
        """Create the directory of the continuous backup; an existing one is kept."""
        missing = [one for one in (path, *path.parents) if not one.exists()]
        for directory in reversed(missing):
            directory.mkdir()
            # Whatever root's umask is, the service must be able to enter the parents.
            directory.chmod(0o700 if directory == path else 0o755)
        if missing:
            os.chown(path, *owner)
            self._report(f"Created {path} for the continuous backup.")

    def _retire_member(self) -> None:
        """Stop the installed member, and move its data directory aside."""
        if (self._on_disk(UNIT_DIRECTORY) / MEMBER_UNIT).exists():
            self._system.run("systemctl", "stop", MEMBER_UNIT)
        data = self._data_directory()
        if _has_files(data):
            if data.is_symlink() or data.is_mount():
                raise DeployError(
                    f"{data} is a link or a mount point: move its contents elsewhere,"
                    " and repeat this command"
                )
            aside = move_aside(data, self._now)
            self._report(f"Moved the previous member's data to {aside}.")

    def _write(
        self, texts: dict[Path, str], owner: tuple[int, int], keep_previous: bool
    ) -> None:
        if not self._etc.exists():
            self._etc.mkdir(parents=True)
            self._etc.chmod(0o755)  # whatever root's umask is, the service must enter
        for path, text in texts.items():
            if keep_previous and _differs(path, text) and path.name != MACHINE_FILE:
                aside = move_aside(path, self._now)
                if path.name in (CONFIG_FILE, *UNIT_FILES):
                    self._report(f"Kept the previous {path.name} as {aside}.")
            if path.name in _SECRET_FILES:
                write_file(path, text, PRIVATE_MODE, owner)
            else:
                write_file(path, text, PUBLIC_MODE)

    def _start(self, restart: bool) -> None:
        run = self._system.run
        run("systemctl", "daemon-reload")
        run("systemctl", "enable", MEMBER_UNIT)
        if not restart and self._is_running():
            run("systemctl", "kill", "--signal=HUP", MEMBER_UNIT)
            self._report("The member is reloading its certificates.")
            return
        try:
            run("systemctl", "restart", MEMBER_UNIT)
        except DeployError as error:
            raise DeployError(
                f'{error}. "journalctl -u kvdb" shows why; the user {SERVICE_USER} must'
                f" be able to run {self._bin_dir}/kvdb"
            ) from None
        self._report(
            f"The member runs as {MEMBER_UNIT}, with its files in {self._etc}."
        )

    def _is_running(self) -> bool:
        try:
            self._system.run("systemctl", "is-active", "--quiet", MEMBER_UNIT)
        except DeployError:
            return False
        return True


def _has_files(directory: Path) -> bool:
    """Whether `directory` exists, and is more than the root of an empty volume."""
    return directory.is_dir() and any(
        one.name != "lost+found" for one in directory.iterdir()
    )


def _differs(path: Path, text: str) -> bool:
    return path.exists() and path.read_bytes() != text.encode()
