"""
Chooses the users and roles of a restored cluster: the backup's, or today's.

Deleting a user is the only way to revoke a certificate, and people restore after an
intrusion.  So the backup's accounts may let in whom the cluster has since locked out.
Today's may have an intruder's user instead, or only root if the cluster is new.

Rules:

* If a restore would give back a right that its cluster has withdrawn since the backup,
  the operator chooses.
* So they do if only some stores can be read, because the others may be further ahead.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

from attrs import evolve

from kvdb.common.escaping import escaped
from kvdb.common.version import is_lower
from kvdb.core.store.access.accounts import ROOT, AccountTable
from kvdb.tools.deploy import machine_users, templates
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.agent import encoded
from kvdb.tools.deploy.apply.plan import Target
from kvdb.tools.deploy.errors import DeployError

OLDEST_READER: Final = "0.14.0"
"""The oldest release that has `kvdbctl snapshot accounts`."""

MAX_NAMED_ACCOUNTS: Final = 20
"""The most users, and the most roles, that a message names."""

_TAKE_BACKUP: Final = "--accounts backup takes the backup's users and roles"
_CHOOSE: Final = (
    "Choose: --accounts current keeps today's users and roles, even an intruder's, and"
    f" {_TAKE_BACKUP}"
)


class Choice(StrEnum):
    """Whose users and roles the operator wants."""

    CURRENT = "current"
    BACKUP = "backup"


class Accounts:
    """
    The accounts of one restore.  Call `read_current`, then `compare` with the accounts
    of the restored backup, and then `put_into` for each founder.

    @param report: called with a sentence about a machine that cannot be read.
    """

    def __init__(
        self, admin: Administrator, choice: Choice | None, report: Callable[[str], None]
    ) -> None:
        self._admin = admin
        self._choice = choice
        self._report = report
        self._shown: dict[str, AccountTable] = {}  # by host
        self._unread_hosts: list[str] = []
        self._own_hosts: list[str] = []
        self._replacement: AccountTable | None = None
        self._given_back = ""

    def check_release(self, target: Target) -> None:
        """Refuse a choice that the release for a founder cannot carry out."""
        if self._choice is Choice.CURRENT and is_lower(target.build, OLDEST_READER):
            raise DeployError(
                f"--accounts current requires kvdb {OLDEST_READER} or later, and"
                f" {target.host} would run {target.build}: {_TAKE_BACKUP}"
            )

    def read_current(self, targets: Sequence[Target]) -> bool:
        """Read the machines' accounts, and return whether they have changed."""
        before = _records(self._shown), self._unread_hosts
        self._own_hosts = [one.host for one in targets if one.is_ours]
        self._unread_hosts = []
        for target in (one for one in targets if one.survey.has_store):
            data = templates.data_directory(self._admin.record, target.machine)
            try:
                table = shown_on(target, data)
            except DeployError as error:
                self._report(f"warning: users and roles cannot be read: {error}")
                table = None
            if table is None:
                # What it has shown before stays, since a failure undoes no withdrawal.
                self._unread_hosts.append(target.host)
            else:
                self._shown[target.host] = table
        return before != (_records(self._shown), self._unread_hosts)

    @property
    def are_shown(self) -> bool:
        """Whether any machine has shown its accounts."""
        return bool(self._shown)

    def compare(self, backup: AccountTable | None) -> None:
        """
        Decide which accounts the new cluster gets.

        @param backup: those of the backup; None if they have not been read.
        @raise DeployError: the operator must choose, or the choice is impossible.
        """
        self._replacement, self._given_back = None, ""
        related = [one for one in self._shown.values() if _may_be_related(one, backup)]
        own = [self._shown[host] for host in self._own_hosts if host in self._shown]
        # An interrupted restore has given the first machines the backup's accounts with
        # today's count of changes, so among equals the last one counts.
        candidates = reversed(related or own)
        current = max(candidates, key=lambda one: one.state.revision, default=None)
        if self._choice is Choice.CURRENT and current is None:
            raise DeployError(
                f"no machine can show today's users and roles: {_TAKE_BACKUP}"
            )
        if current is None:
            return
        if backup is None:
            if self._choice is None and current.state.revoked > 1:
                raise DeployError(
                    "the cluster has withdrawn rights, and the release to install"
                    f" cannot tell whether the backup gives them back: {_TAKE_BACKUP}"
                )
            return
        if related:
            self._given_back = self._withdrawn(backup, current)
        if self._given_back and self._choice is None:
            added = self._more_rights(current, backup)
            raise DeployError(
                "the backup would give back what the cluster has withdrawn since:"
                f" {self._given_back}. "
                + (f"Today's accounts have other rights for {added}. " if added else "")
                + _CHOOSE
            )
        if self._unread_hosts and self._choice is None:
            raise DeployError(f"{self._doubt()}. {_CHOOSE}")
        chosen = current if self._choice is Choice.CURRENT else backup
        # The counters must not go back.  Otherwise earlier and later withdrawals would
        # seem older than the backups that were taken before this restore.
        state = evolve(
            chosen.state,
            revision=max(current.state.revision, backup.state.revision),
            revoked=max(current.state.revoked, backup.state.revoked),
        )
        if chosen is current or (related and state != backup.state):
            self._replacement = evolve(chosen, state=state)

    def steps(self) -> list[str]:
        """Say for the plan what happens to the users and roles."""
        take = "take the users and roles of the backup"
        if self._choice is Choice.CURRENT:
            doubt = f", but {self._doubt()}" if self._unread_hosts else ""
            return [f"keep today's users and roles{doubt}"]
        if not self._shown:
            return [f"{take}, as no machine can show today's: repeat later withdrawals"]
        if self._given_back:
            return [f"{take}, and give back what was withdrawn: {self._given_back}"]
        return [take]

    def put_into(self, target: Target, workspace: str) -> None:
        """Give the chosen accounts to the restored data in a machine's workspace."""
        if self._replacement is None or is_lower(target.build, OLDEST_READER):
            return
        records = {k.hex(): v.hex() for k, v in self._replacement.records().items()}
        data = encoded(json.dumps(records).encode())
        target.remote.call("receive", name="accounts", data=data)
        _run(
            target, target.build, f"--replace={workspace}/accounts", f"{workspace}/data"
        )

    def _doubt(self) -> str:
        return (
            f"the users and roles on {', '.join(self._unread_hosts)} cannot be read,"
            " and the other machines may lag: repeat recent withdrawals afterwards"
        )

    def _withdrawn(self, backup: AccountTable, current: AccountTable) -> str:
        """Name what `backup` allows and the cluster has since withdrawn."""
        found = []
        if current.state.revoked > backup.state.revision:
            found.append(self._more_rights(backup, current))
        if current.state.is_enabled and not backup.state.is_enabled:
            found.append("access without a login")
        return ", and ".join(filter(None, found))

    def _more_rights(self, one: AccountTable, other: AccountTable) -> str:
        """Name the users and roles with a password or a right that `other` lacks."""
        record = self._admin.record
        names = [name.decode(errors="replace") for name in one.users]
        # `apply` sets these after a restore, whatever the backup has.
        settled = machine_users.needed_users(record)
        settled += machine_users.retired_users(record, names)
        if self._admin.password() is not None:
            settled.append(ROOT.decode())
        users = [
            name
            for name, user in one.users.items()
            if name.decode(errors="replace") not in settled
            and not (
                name in other.users
                and user.secret == other.users[name].secret
                and set(user.roles) <= set(other.users[name].roles)
            )
        ]
        roles = [
            name
            for name, grants in one.roles.items()
            if not set(grants) <= set(other.roles.get(name, ()))
        ]
        return " and ".join(
            filter(None, [_named("user", users), _named("role", roles)])
        )


def shown_on(target: Target, directory: str) -> AccountTable | None:
    """
    Return the accounts in a machine's data directory; None if no build there can.

    @raise DeployError: they cannot be read.
    """
    for build in ("" if target.needs_build else target.build, target.survey.build):
        if build and not is_lower(build, OLDEST_READER):
            return table_of(_run(target, build, directory))
    return None


def table_of(printed: Mapping[str, str]) -> AccountTable:
    """Decode the output of `kvdbctl snapshot accounts`."""
    return AccountTable.of_records(
        (bytes.fromhex(key), bytes.fromhex(value)) for key, value in printed.items()
    )


def _run(target: Target, build: str, *words: str) -> Any:
    command = ["snapshot", "accounts", *words]
    done = target.remote.call("offline", release=build, words=command)
    if done["error"]:
        raise DeployError(f"{target.host}: {done['error']}")
    return done["result"]


def _records(shown: Mapping[str, AccountTable]) -> list[dict[bytes, bytes]]:
    return [one.records() for one in shown.values()]


def _may_be_related(current: AccountTable, backup: AccountTable | None) -> bool:
    """Whether a backup can be of this cluster, which the user of a machine shows."""
    if backup is None:
        return True
    shared = current.users.keys() & backup.users.keys()
    return any(one.startswith(machine_users.MACHINE_USER.encode()) for one in shared)


def _named(kind: str, names: Collection[bytes]) -> str:
    if not names:
        return ""
    listed = ", ".join(map(escaped, sorted(names)[:MAX_NAMED_ACCOUNTS]))
    if len(names) > MAX_NAMED_ACCOUNTS:
        listed += f" and {len(names) - MAX_NAMED_ACCOUNTS} more"
    return f"the {kind} {listed}" if len(names) == 1 else f"the {kind}s {listed}"
