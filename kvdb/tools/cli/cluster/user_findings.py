"""
`status --check`: compares the machines' users with the administrator's record.

A restore brings back the users of the backup's time.  A machine that has left since
then has the role root again, and one that has joined cannot log in.

Rules:

* nothing is changed here: the findings name the commands;
* a record that does not list exactly the cluster's members gives no finding.  It may be
  an outdated copy, whose commands would lock out a present machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from kvdb.client.errors import ClientError, Forbidden
from kvdb.client.model import Member
from kvdb.tools.cli.access.account_calls import ROOT_NAME, Accounts, UsesAccessFile
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.deploy import machine_users
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.instructions import kvdbctl_command


async def user_findings(
    session: Session, directory: Path, members: Sequence[Member]
) -> list[str]:
    """
    Return a line for each user of a machine that must be deleted, added or made root.

    @param directory: the administrator's directory.
    """
    try:
        admin = Administrator(directory, datetime.now(UTC))
    except (DeployError, OSError):
        return []  # the check of the certificates reports that
    record = admin.record
    listed = admin.machines_among([one.url for one in members])
    is_same_cluster = len(listed) == len(members) == len(record.machines)
    if not (is_same_cluster and machine_users.uses_accounts(record)):
        return []
    accounts = Accounts(session)
    try:
        if not await accounts.are_enabled():
            return []
        users = await accounts.names("user/list", "users")
        roles = {
            user: await Accounts(session, user).names("user/get", "roles", name=user)
            for user in machine_users.needed_users(record)
            if user in users
        }
    except (Forbidden, UsesAccessFile):
        return []  # the login is not the administrator's, or there are no such users
    except ClientError as error:
        return [
            f"the machines' users cannot be checked: {error}.  Check this command's"
            " login, and repeat it"
        ]
    if _has_unrecorded_successor(admin, members, users):
        return []
    found = [
        f"the user {user} belongs to no machine in cluster.toml, so a retired machine"
        f" may log in: run {kvdbctl_command(directory, 'user', 'delete', user)}"
        for user in machine_users.retired_users(record, users)
    ]
    for user in machine_users.needed_users(record):
        if user not in roles:
            words = ["add", user, "--no-password", "--role", ROOT_NAME]
        elif ROOT_NAME not in roles[user]:
            words = ["grant-role", user, ROOT_NAME]
        else:
            continue
        hosts = [m.host for m in listed if machine_users.user_of(record, m) == user]
        found.append(
            f"kvdbctl on {', '.join(hosts)} cannot take backups without the user {user}"
            f" in the role root: run {kvdbctl_command(directory, 'user', *words)}"
        )
    return found


def _has_unrecorded_successor(
    admin: Administrator, members: Sequence[Member], users: Sequence[str]
) -> bool:
    """
    Whether another copy of the directory seems to have replaced a machine at the same
    peer URL.  Its recorded user is then gone, and its member has a later id than any in
    the record.  A restore instead numbers the members from 1.
    """
    record = admin.record
    joined = [one.joined_as for one in record.machines]
    last_id = max(len(record.founders), len(record.machines), *joined)
    later = admin.machines_among([one.url for one in members if one.id > last_id])
    return any(machine_users.user_of(record, one) not in users for one in later)
