"""
Warns before a removal that may make an upgrade final.

The members switch to a new format as soon as the last member of an earlier release is
gone, and so before any plan of `apply` could say so.
"""

from __future__ import annotations

from collections.abc import Collection

from kvdb.cli.runtime.command_client import (
    START_A_MEMBER,
    fails_fast,
    for_side_question,
)
from kvdb.cli.runtime.session import Session
from kvdb.client.errors import ClientError, Unavailable
from kvdb.client.model import Member, Status
from kvdb.common.names.warnings import WarningName
from kvdb.common.version import is_lower


async def warn_if_last_of_release(
    session: Session, node: int, held: Collection[str]
) -> None:
    """
    Warn if member `node` may be the last one that runs an earlier release.

    @param held: the peer URLs of the machines that have `keep-release`.
    @raise Unavailable: all endpoints refuse the connection, and the removal would not
        wait for one of them either.
    """
    try:
        status = await for_side_question(session.client).status()
    except ClientError as error:
        if error.hint == START_A_MEMBER and fails_fast(session.client):
            raise
        if isinstance(error, Unavailable):
            session.note(
                f"warning: no member has said in time whether member {node} is the last"
                " that runs an earlier release"
            )
        return  # the removal has its own error, and its own exit status
    old = next((one for one in status.members if one.id == node), None)
    if old is not None and _is_last(old, status, held):
        session.note(
            f"warning: member {node} may be the last that runs an earlier release.  Its"
            " removal then makes the upgrade final if that has a new format, and only a"
            " restore can downgrade the cluster"
        )


def _is_last(old: Member, status: Status, held: Collection[str]) -> bool:
    others = [one for one in status.members if one is not old]
    versions = {one.version for one in others if one.version}
    if old.version and versions - {old.version}:
        return all(is_lower(old.version, one) for one in versions)
    # A silent member reports no version, and two releases may have the same.
    if old.url in held:
        return not any(one.url in held for one in others)
    is_pending = WarningName.NOT_UPGRADED in status.warning_names
    return is_pending and not old.version and len(versions) == 1
