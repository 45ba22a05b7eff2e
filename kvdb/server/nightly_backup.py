"""
Warns when the nightly backup of this member's machine has stopped succeeding.

`kvdbctl apply` records `nightly-backup` with a file beside the configuration file.  The
backups themselves are the evidence of success, because systemd forgets a failed service
at a boot, and a timer that never elapses fails nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from twisted.internet.task import LoopingCall

from kvdb.core.backup.file_directory import BACKUP_NAME
from kvdb.core.wal.sync_thread import OneThread
from kvdb.server.host import Host

MAX_AGE_HOURS: Final = 27
"""
The age at which a nightly backup is overdue: a day, the end of summer time, the timer's
random delay, and the hour that a backup may take.
"""

LOOK_SECONDS: Final = 5.0
"""The interval at which a member looks for its machine's newest nightly backup."""

HUNG_SECONDS: Final = 60.0
"""How long that look may take before the member warns of the backups' disk."""

_UNIT: Final = "kvdb-backup.service"
_DESTINATION: Final = re.compile(
    r""" snapshot save (?:--keep[ =]\d+ )?(?:"(/[^"]*)"|'?(/[^\s'";]*))"""
)


class NightlyBackup:
    """Watches the backups of the machine whose member has the file `config_file`."""

    def __init__(self, host: Host, config_file: str) -> None:
        self._host = host
        self._configuration = Path(config_file).absolute().parent
        # The backups may be on a network disk, whose hang must hold up no other work.
        self._thread = OneThread(host.reactor)
        self._loop = LoopingCall(self._thread.run, self._look)
        self._loop.clock = host.reactor
        self._problem: str | None = None
        self._looked_at = host.reactor.seconds()

    def start(self) -> None:
        """Begin to look for backups."""
        self._loop.start(LOOK_SECONDS)

    def stop(self) -> None:
        """Stop looking for backups."""
        if self._loop.running:
            self._loop.stop()
        self._thread.stop()

    def _look(self) -> None:
        self._problem = find_problem(self._configuration, self._host.time_of_day())
        self._looked_at = self._host.reactor.seconds()

    def warnings(self) -> Iterator[str]:
        """Yield a warning if a backup is overdue, or if that cannot be told."""
        if self._host.reactor.seconds() - self._looked_at > HUNG_SECONDS:
            yield "the directory of the nightly backup does not respond: check its disk"
        elif problem := self._problem:
            yield problem


def find_problem(configuration: Path, now: float) -> str | None:
    """
    Say what is wrong with the nightly backup at the time `now`, if anything.

    @param configuration: the directory `/etc/kvdb`.
    """
    try:
        marks = configuration.glob("nightly-backup*.txt")
        if all(_is_recent(mark, now) for mark in marks):  # also if there is none
            return None
        directory = _destination(configuration.parent / "systemd/system")
        if directory is None:
            return None
        files = directory.iterdir() if directory.exists() else ()
        if any(BACKUP_NAME.fullmatch(f.name) and _is_recent(f, now) for f in files):
            return None
    except OSError as error:
        return (
            f"the nightly backup cannot be checked ({error}): let this member's service"
            " read that path"
        )
    return (
        f"{directory} has no nightly backup from the last {MAX_AGE_HOURS} hours: on"
        " that machine, read journalctl -u kvdb-backup, remove the cause, and run"
        " systemctl start kvdb-backup.timer kvdb-backup"
    )


def _is_recent(path: Path, now: float) -> bool:
    try:
        # A file that a wrong clock has dated far ahead must not count until then.
        return abs(now - path.stat().st_mtime) <= 3600 * MAX_AGE_HOURS
    except FileNotFoundError:  # a newer backup has just deleted it
        return False


def _destination(units: Path) -> Path | None:
    """
    Return the directory to which the backup's unit in `units` writes, or None if the
    operator has given it a command that names none.
    """
    command = ""
    for path in (units / _UNIT, *sorted(units.glob(f"{_UNIT}.d/*.conf"))):
        text = re.sub(r"\s*\\\n\s*", " ", path.read_text(errors="replace"))
        for line in text.splitlines():
            if line == "ExecStart=" or re.match("ExecStart=.* snapshot save ", line):
                command = line
    found = _DESTINATION.search(command.replace("%S", "/var/lib"))
    name = (found[1] or found[2]) if found else ""
    # Only systemd knows the values of other specifiers, and of variables.
    return Path(name) if name and not re.search("[%$]", name) else None
