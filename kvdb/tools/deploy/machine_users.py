"""
The users as which the machines' profiles log in.

They have the role root, which backups require.  A certificate cannot be revoked, so
each machine has a user of its own, which is deleted when the machine leaves.  The
machines of kvdb 0.3.0 share one user until `apply` gives them theirs.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from kvdb.tools.deploy.record import Machine, Record
from kvdb.tools.deploy.templates import member_options

MACHINE_USER: Final = "kvdb-machine"
"""The user that machines without one of their own share."""


def own_user(installation: str) -> str:
    """Return the name of the user of the machine that has this installation."""
    return f"{MACHINE_USER}-{installation}"


def uses_accounts(record: Record) -> bool:
    """Whether the users are in the replicated data, and not in an access file."""
    return not any("access-file" in member_options(record, m) for m in record.machines)


def user_of(record: Record, machine: Machine) -> str:
    """Return the user as which the profile of `machine` logs in."""
    # Only the operator can add a user to an access file.
    return machine.user if machine.user and uses_accounts(record) else MACHINE_USER


def needed_users(record: Record) -> list[str]:
    """Return the users of all recorded machines."""
    return sorted({user_of(record, machine) for machine in record.machines})


def retired_users(record: Record, existing: Collection[str]) -> list[str]:
    """Return the machines' users among `existing` that no recorded machine needs."""
    kept = {*needed_users(record), *record.clients}
    pattern = re.compile(f"{MACHINE_USER}(-[0-9a-f]{{16}})?")
    return sorted(one for one in existing if pattern.fullmatch(one) and one not in kept)


def accounts_text(record: Record, administrators: str) -> str:
    """Return the administrator's file of initial accounts with the machines' users."""
    shared = rf"^\[users\.{MACHINE_USER}\]\n(?:[^\[\n].*\n)*"
    return re.sub(shared, "", administrators, flags=re.MULTILINE) + "".join(
        f'\n[users.{user}]\nroles = ["root"]\n' for user in needed_users(record)
    )
