"""
Chooses the release of each machine, and supplies its wheel.

A release is one state of kvdb's source.  A build is a virtual environment on a machine
with a release and its dependencies.  The first build has the release's name, and later
ones add `.2`, `.3` and so on, so the build of a running member is never touched.

Rules:

* Only an upgrade needs the source.  Any other wheel comes from the administrator's
  directory, or from a machine that has the release.
* Whichever `kvdbctl` runs, its own installation is the source only if the operator
  names it, or at the first run.  Otherwise the mere use of another would be an upgrade.
* A new machine with `keep-release` gets a release that some member still runs.  The
  cluster may have switched to formats that any earlier one cannot read.
"""

from __future__ import annotations

import base64
import re
import shlex
import shutil
import zipfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvdb.common.atomic_file import atomic_file, unique_part
from kvdb.common.version import OLDEST_PEER, is_lower
from kvdb.tools.deploy import options, templates
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.agent import encoded
from kvdb.tools.deploy.apply.connection import Refusal
from kvdb.tools.deploy.apply.plan import Choices, Target
from kvdb.tools.deploy.apply.source import (
    WHEEL_NAME,
    Source,
    Wheel,
    is_installation,
    read_source,
    shown,
)
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import RECORD_FILE

WHEELS_DIRECTORY: Final = "releases"
"""Holds the kept wheels in the administrator's directory, each under its release."""

MAX_KEPT_WHEELS: Final = 3
"""The most wheels that the administrator's directory keeps, the last used ones."""


class Releases:
    """
    The releases of one run of `apply`: call `choose`, `keep_wheels` and `build`.

    @param report: called with a sentence about each step.
    @ivar name: the release that a new machine gets, and that the record names.
    @ivar notes: remarks for the plan.
    @raise DeployError: the operator has named a source that cannot be read.
    """

    def __init__(
        self, admin: Administrator, choices: Choices, report: Callable[[str], None]
    ) -> None:
        self.name = admin.record.release
        self.notes: list[str] = []
        self._admin = admin
        self._choices = choices
        self._report = report
        self._targets: Sequence[Target] = ()
        self._extras: list[str] = []
        self._own_extras: dict[str, list[str]] = {}  # of repaired machines, by host
        self._source: Source | None = None
        if choices.is_source_named:
            self._read_source()

    def choose(self, draft: Administrator, targets: Sequence[Target]) -> None:
        """
        Set the build of each surveyed machine, and change nothing.  A member that was
        installed by hand gets none, unless this run upgrades.

        @param draft: the directory with the options that the members will have.
        @raise DeployError: a release is needed, and is too old or nowhere to be found.
        """
        self._targets = targets
        record = draft.record
        wanted = (templates.member_options(record, one) for one in record.machines)
        self._extras = sorted({*_extras(wanted), *self._choices.extras})
        members = [one for one in targets if not one.is_new]
        used = [_installed(one) for one in members]
        # After an upgrade that has failed, the record is ahead of the machines.
        if self.name not in used:
            self.name = next(filter(None, used), self.name)
        held = [_installed(one) for one in members if one.machine.keep_release]
        for_held = next(filter(None, held), self.name if any(used) else "")
        upgrades = self._follow_source(used, is_first=not (members or self.name))
        for target in targets:
            is_held = target.machine.keep_release
            if target.is_new:
                release = (is_held and for_held) or self.name
            else:
                release = self.name if upgrades and not is_held else _installed(target)
            if release:
                self._choose_build(target, release, upgrades and release == self.name)
            elif target.is_new:
                raise DeployError(f"name the release for {target.host} with --source")
            elif is_held and upgrades:
                raise DeployError(
                    f"kvdb was installed by hand on {target.host}, so it has no release"
                    f" to keep: delete its keep-release in {RECORD_FILE}"
                )
            else:
                target.build = ""
        if self._choices.is_refounding:
            self._check_none_held_back()
        elif any(_installed(one) != _chosen(one) for one in members):
            self.notes.append(
                'the source differs from the installed release; "apply --no-upgrade"'
                " makes only the other changes"
            )
        self._warn_if_final(used)

    def pause_note(self) -> str:
        """After `choose`, say how to go on if the releases will differ."""
        behind = [one for one in self._targets if _chosen(one) != self.name]
        if not behind:
            return ""
        finish = 'run "apply"'
        if any(one.machine.keep_release for one in behind):
            finish = f"delete keep-release in {RECORD_FILE}, and {finish}"
        release = _chosen(behind[0])
        # That wheel is kept from this run on, but a copy of the directory may lack it.
        earlier = shlex.quote(str(self._kept(release) or "EARLIER"))
        change = "downgrade" if is_lower(self.name, release) else "upgrade"
        return (
            f"the {change} to {self.name} is paused, with {release} on"
            f" {', '.join(one.host for one in behind)}. To finish it, {finish}. To undo"
            f' it, run "apply --source {earlier}"'
        )

    def is_held_back(self, target: Target) -> bool:
        """After `choose`, whether `keep-release` keeps `target` from `name`."""
        return target.machine.keep_release and _chosen(target) != self.name

    def _check_none_held_back(self) -> None:
        """Refuse a new cluster whose data a held machine may be unable to read."""
        for target in self._targets:
            if self.is_held_back(target):
                raise DeployError(
                    f"keep-release in {RECORD_FILE} keeps {target.host} at kvdb"
                    f" {_chosen(target)}, but the new cluster's data would come from"
                    f" {self.name}. Add --source with the release for all machines, and"
                    " for the later one also delete that line"
                )

    def _warn_if_final(self, used: list[str]) -> None:
        """Warn if one of the releases `used` loses its last member in an upgrade."""
        left = set(used).difference(map(_chosen, self._targets))
        earlier = sorted(one for one in left if not is_lower(self.name, one))
        if not earlier:
            return
        advice = ""
        if len(used) > 1 and len(set(used)) == 1 and not self._choices.is_refounding:
            advice = f". To try it first, give a machine keep-release in {RECORD_FILE}"
        self.notes.append(
            f"warning: this upgrade may be final, because no member will run"
            f" {earlier[0] or 'the earlier release'} any more. If {self.name} has a new"
            f" format, only a restore can then downgrade the cluster{advice}"
        )

    def choose_repair(self, target: Target, targets: Sequence[Target]) -> None:
        """
        Set a build of the release that `target` has, for the options that it has.

        @param targets: the machines from which the wheel can be fetched.
        @raise DeployError: the wheel is needed, and is nowhere to be found.
        """
        self._targets = targets
        installed = options.read_options(target.survey.config, target.host)
        self._own_extras[target.host] = _extras([installed])
        self._choose_build(target, _installed(target), upgrades=False)

    def keep_wheels(self) -> None:
        """
        Put the wheels of the chosen releases into the administrator's directory.

        @raise DeployError: a wheel that a machine needs cannot be had.
        """
        needed = {_chosen(one) for one in self._targets if one.needs_build}
        for release in {_chosen(one) for one in self._targets} - {self.name, *needed}:
            with suppress(DeployError):  # only the way back from an upgrade needs it
                self._wheel(release)
        for release in sorted(needed):
            self._wheel(release)
        if self.name and self.name not in needed:
            try:
                self._wheel(self.name)
            except DeployError as error:
                self._report(f"warning: no wheel is kept for new machines: {error}")

    def build(self, target: Target) -> None:
        """Install the chosen build on a machine, beside that of its member."""
        wheel = self._wheel(_release_of(target.build))
        self._report(f"{target.host}: installing kvdb {target.build}")
        target.remote.call(
            "add_release",
            release=target.build,
            wheel=wheel.name,
            data=encoded(wheel.data),
            extras=self._extras_of(target),
        )
        target.needs_build = False

    def _extras_of(self, target: Target) -> list[str]:
        return self._own_extras.get(target.host, self._extras)

    def _read_source(self) -> Source:
        if self._source is None:
            self._source = read_source(self._choices.source, self._admin.path)
        return self._source

    def _follow_source(self, used: list[str], is_first: bool) -> bool:
        """Choose the source's release if this run may upgrade, and say if so."""
        is_own = is_installation(self._choices.source, self._admin.path)
        if is_own and not (is_first or self._choices.is_source_named):
            # This finishes an upgrade that some member has begun, and begins none.
            if self._admin.record.release not in filter(None, used):
                # Without a record to follow, any but the newest would be a downgrade.
                for one in filter(None, used):
                    self.name = one if is_lower(self.name, one) else self.name
            return bool(used) and all(used) and not self._choices.no_upgrade
        if self._choices.no_upgrade and not is_first:
            return False
        try:
            name = self._read_source().release_name()
        except DeployError as error:
            if not self.name:
                raise
            self.notes.append(f"warning: nothing is upgraded, because {error}")
            return False
        # A kept wheel has another hash than the checkout from which it was built.
        directory = Path(self._choices.source).resolve().parent
        kept = (self._admin.path / WHEELS_DIRECTORY).resolve()
        self.name = directory.name if directory.parent == kept and not is_own else name
        return True

    def _choose_build(self, target: Target, release: str, upgrades: bool) -> None:
        if is_lower(release, OLDEST_PEER):
            raise DeployError(
                f"{target.host} would run kvdb {release}, and this kvdbctl installs"
                f" only {OLDEST_PEER} or later: name such a release with --source, or"
                " use the kvdbctl of 0.12.0"
            )
        running = target.survey.build
        builds = _builds(target, release)
        # The newest build continues an interrupted --rebuild.  It may also be one that
        # was taken back, which must not block a run without an upgrade.
        is_kept = not upgrades and running in builds
        target.build = running if is_kept else builds[-1] if builds else release
        if not builds:
            reason = "it is incomplete" if _release_of(running) == release else ""
        elif self._choices.rebuild:
            reason = "--rebuild asks for the newest dependencies"
        else:
            reason = target.remote.call(
                "why_unfit", release=target.build, extras=self._extras_of(target)
            )
        if reason:
            last = max(_number(one) for one in (*builds, running))
            target.build = f"{release}.{last + 1}"
            target.details.append(f"build kvdb {release} again, because {reason}")
        elif target.build != running:
            is_read = upgrades and self._source is not None
            origin = shown(self._choices.source) if is_read else "the kept wheel"
            target.details.append(f"install kvdb {target.build} from {origin}")
        target.needs_build = target.build not in builds
        if target.needs_build and not (self._kept(release) or self._holders(release)):
            self._source_of(release)

    def _source_of(self, release: str) -> Source:
        """Return the source, if it is still that of `release`."""
        with suppress(DeployError):
            if release == self._read_source().release_name():
                return self._read_source()
        raise DeployError(
            f"kvdb {release} is neither in {self._admin.path / WHEELS_DIRECTORY}, nor"
            " intact on a machine, nor in the source: copy that directory from another"
            ' administrator, or upgrade with "apply --source PATH_OR_URL"'
        )

    def _holders(self, release: str) -> list[tuple[Target, str]]:
        return [(t, one) for t in self._targets for one in _builds(t, release)]

    def _kept(self, release: str) -> Path | None:
        paths = (self._admin.path / WHEELS_DIRECTORY / release).glob("kvdb_raft-*.whl")
        return next(filter(zipfile.is_zipfile, paths), None)

    def _wheel(self, release: str) -> Wheel:
        """Return the wheel of `release`, and keep it."""
        directory = self._admin.path / WHEELS_DIRECTORY / release
        if path := self._kept(release):
            wheel = Wheel(path.name, path.read_bytes())
        else:
            wheel = self._from_machines(release) or self._from_source(release)
            directory.mkdir(parents=True, exist_ok=True)
            part = unique_part(directory, ".unfinished-")
            with atomic_file(part, lambda: directory / wheel.name) as file:
                file.write(wheel.data)
        directory.touch()
        others = [
            p for p in directory.parent.iterdir() if p.is_dir() and p != directory
        ]
        others.sort(key=lambda one: one.stat().st_mtime_ns, reverse=True)
        for old in others[MAX_KEPT_WHEELS - 1 :]:
            shutil.rmtree(old)
        return wheel

    def _from_machines(self, release: str) -> Wheel | None:
        for target, build in self._holders(release):
            with suppress(Refusal):
                name, data = target.remote.call("pack_wheel", release=build)
                if WHEEL_NAME.fullmatch(name):
                    return Wheel(name, base64.b64decode(data))
        return None

    def _from_source(self, release: str) -> Wheel:
        source = self._source_of(release)
        if not WHEEL_NAME.fullmatch(source.top):
            self._report(f"building a wheel from {shown(self._choices.source)}")
        return source.wheel()


def _release_of(build: str) -> str:
    return re.sub(r"\.\d+$", "", build)


def _installed(target: Target) -> str:
    return _release_of(target.survey.build)


def _chosen(target: Target) -> str:
    return _release_of(target.build)


def _number(build: str) -> int:
    return int(build.removeprefix(_release_of(build)).lstrip(".") or 1)


def _builds(target: Target, release: str) -> list[str]:
    """Return a machine's complete builds of `release`, the newest last."""
    found = (one for one in target.survey.builds if _release_of(one) == release)
    return sorted(found, key=_number)


def _extras(members: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the optional dependencies that the options of `members` require."""
    extras = set()
    for chosen in members:
        if str(chosen.get("backup-url")).startswith("s3://"):
            extras.add("s3")
        if "backup-recipient" in chosen:
            extras.add("age")
    return sorted(extras)
