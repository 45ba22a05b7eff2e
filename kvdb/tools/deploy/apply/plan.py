"""What one run of `apply` was asked for, what it has found, and what it will do."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from attrs import define, field, frozen

from kvdb.common.toml_text import parse_toml
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.connection import Remote
from kvdb.tools.deploy.apply.survey import Survey
from kvdb.tools.deploy.install import Action
from kvdb.tools.deploy.record import Machine
from kvdb.tools.deploy.templates import REJOIN_OPTION
from kvdb.tools.deploy.versions import Version, parse_versions

_INTENTIONS: Final = {
    Action.NONE: "no change",
    Action.RELOAD: "install new files, without a restart",
    Action.START: "start the member",
    Action.RESTART: "restart the member",
}


@frozen(kw_only=True)
class Choices:
    """
    What the operator has asked for, beyond the administrator's directory.

    @ivar source: the wheel, checkout or git URL to install, or `source.INSTALLED`.
    @ivar is_source_named: whether the operator has named it, so it must be readable.
    @ivar no_upgrade: whether each member keeps the release that it has.
    @ivar rebuild: whether to build the release again, with the newest dependencies.
    @ivar wait: the seconds that a member may take to start, and then to become healthy.
    @ivar replace, keep_data: as for `kvdbctl install`, on machines that are new.
    @ivar restart: whether to restart all members even if nothing requires it.
    @ivar clients_updated: whether clients have the files of the rotation's last step.
    @ivar overwrite: whether to go on although another copy of the directory is newer.
    @ivar start_empty: whether a cluster that has lost all its data may begin again.
    @ivar extras: optional dependencies to install besides those that the options need.
    @ivar is_refounding: whether the run is part of a restore or a recovery.
    """

    source: str
    is_source_named: bool = False
    no_upgrade: bool = False
    rebuild: bool = False
    wait: float = 300.0
    replace: bool = False
    keep_data: bool = False
    restart: bool = False
    clients_updated: bool = False
    overwrite: bool = False
    start_empty: bool = False
    extras: Sequence[str] = ()
    is_refounding: bool = False


@define
class Target:
    """
    A machine, and what this run does to it.

    @ivar survey: the state of the machine; unset until it has responded.
    @ivar is_ours: whether the machine has, or had, a member of this cluster.
    @ivar build: the directory in /opt/kvdb/releases from which its member will run.
    @ivar needs_build: whether that directory has yet to be made.
    @ivar flags: the flags of `kvdbctl install` on it.
    @ivar is_mere_restart: whether it restarts only because the operator has asked.
    @ivar details: the changes, for the operator.
    @ivar state: how far this run has got with it, for the operator.
    """

    machine: Machine
    remote: Remote
    survey: Survey = field(init=False, eq=False)
    is_ours: bool = False
    build: str = ""
    needs_build: bool = False
    flags: list[str] = field(factory=lambda: ["--update"])
    action: Action = Action.NONE
    is_mere_restart: bool = False
    details: list[str] = field(factory=list)
    state: str = "not changed"

    @property
    def host(self) -> str:
        """The machine's host."""
        return self.machine.host

    @property
    def marker(self) -> dict[str, Any]:
        """The installed `machine.toml`; empty if there is none, or a damaged one."""
        try:
            return parse_toml(self.survey.marker)
        except ValueError:
            return {}

    @property
    def is_new(self) -> bool:
        """Whether the recorded member was not installed when this run began."""
        return self.marker.get("installation") != self.machine.installation

    @property
    def rejoins(self) -> bool:
        """Whether the installed member replaces itself if it has lost its data."""
        try:
            return parse_toml(self.survey.config).get(REJOIN_OPTION) is True
        except ValueError:
            return False

    @property
    def versions(self) -> list[Version]:
        """The version of this cluster's directory that the machine has, if any."""
        return parse_versions(self.survey.version) if self.is_ours else []

    @property
    def intention(self) -> str:
        """What will happen to the member, for the operator."""
        is_tidied = self.action is Action.NONE and self.details
        return "the member keeps running" if is_tidied else _INTENTIONS[self.action]

    def entry(
        self, admin: Administrator, listed: list[dict[str, Any]]
    ) -> dict[str, Any]:
        """Return what `listed` says about this machine's member; empty if nothing."""
        for member in listed:
            if [one.host for one in admin.machines_among([member["url"]])] == [
                self.host
            ]:
                return member
        return {}


def _to_the_second(time: str | None) -> str | None:
    return time and re.sub(r"(\.\d+)?(Z|\+00:00)$", "Z", time)


@frozen
class Contents:
    """
    What a backup or a running cluster holds.  A field is None if it is not known.

    @ivar time: the time of that state, in UTC, as in 2026-12-17T09:30:00Z.
    """

    time: str | None = field(converter=_to_the_second)
    revision: int
    keys: int | None


@frozen
class Plan:
    """
    What a run will do, besides what its targets say.

    @ivar notes: remarks that call for no action.
    @ivar steps: the changes to the cluster as a whole, and to the record.
    @ivar outage: why the changes will interrupt the service; empty if they will not.
    @ivar pause: how to finish or undo an upgrade that stays incomplete, if one does.
    """

    notes: list[str]
    steps: list[str]
    outage: str
    pause: str = ""
