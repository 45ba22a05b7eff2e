"""
Removes a member, and warns if that may make an upgrade final.

The members switch to a new format as soon as the last member of an earlier release is
gone, and so before any plan of `apply` could say so.
"""

from __future__ import annotations

from collections.abc import Collection

from kvdb.client.errors import ClientError, OutcomeUnknown
from kvdb.client.model import Member, Status
from kvdb.common.names.warnings import WarningName
from kvdb.common.version import __version__, is_lower
from kvdb.tools.cli.runtime.command_client import for_side_question
from kvdb.tools.cli.runtime.session import Session


async def remove_with_warning(
    session: Session, node: int, held: Collection[str]
) -> None:
    """
    Remove member `node`, and warn if it may be the last that runs an earlier release.

    @param held: the peer URLs of the machines that have `keep-release`.
    """
    try:
        status = await for_side_question(session.client).status()
    except ClientError:
        await _remove_in_doubt(session, node)
        return
    old = next((one for one in status.members if one.id == node), None)
    if old is not None and _is_last(old, status, held):
        session.note(
            f"warning: member {node} may be the last that runs an earlier release.  Its"
            " removal then makes the upgrade final if that has a new format, and only a"
            " restore can downgrade the cluster"
        )
    await session.client.remove_member(node)


async def _remove_in_doubt(session: Session, node: int) -> None:
    """
    Remove member `node`, whose release is unknown.  A removal that fails without effect
    gets no warning, because it usually fails for the same reason as the question.
    """
    warning = (
        f"warning: no member could say whether member {node} was the last that ran an"
        " earlier release.  If so, its removal may have made the upgrade final"
    )
    try:
        await session.client.remove_member(node)
    except OutcomeUnknown:
        session.note(warning)
        raise
    session.note(warning)


def _is_last(old: Member, status: Status, held: Collection[str]) -> bool:
    others = [one for one in status.members if one is not old]
    versions = {one.version for one in others if one.version}
    # A member that has just started knows only its own version, so assume kvdbctl's.
    likely = versions or {__version__}
    if old.version and likely - {old.version}:
        return all(is_lower(old.version, one) for one in likely)
    # A silent member reports no version, and two releases may have the same.
    if old.url in held:
        return not any(one.url in held for one in others)
    is_pending = WarningName.NOT_UPGRADED in status.warning_names
    return is_pending and not old.version and len(versions) == 1
