"""Finds the abandoned machines that still serve the cluster from before a recovery."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

import click

from kvdb.client.errors import ClientError, Forbidden, Unauthorized
from kvdb.common.abandoned_members import ABANDONED_MEMBERS_FILE, AbandonedMember
from kvdb.tools.cli.runtime.options import profile_path
from kvdb.tools.cli.runtime.session import Session


def abandoned_in_profile() -> list[AbandonedMember]:
    """
    Return the abandoned members that the profile's directory lists, if it is an
    administrator's.

    @raise click.ClickException: the directory cannot be read.
    """
    profile = profile_path(click.get_current_context().ensure_object(dict))
    if (
        profile is None
        or not profile.resolve().with_name(ABANDONED_MEMBERS_FILE).exists()
    ):
        return []
    # These load cryptography, which a command without such a list should not pay for.
    from kvdb.tools.deploy.abandoned_machines import absent_abandoned
    from kvdb.tools.deploy.administrator import Administrator
    from kvdb.tools.deploy.errors import DeployError

    try:
        return absent_abandoned(
            Administrator(profile.resolve().parent, datetime.now(UTC))
        )
    except (DeployError, OSError) as error:
        raise click.ClickException(str(error)) from None


async def report_returned(
    session: Session, abandoned: Sequence[AbandonedMember]
) -> bool:
    """
    Report those of `abandoned` that serve their old cluster; return whether any does.
    """

    async def ask(endpoint: str) -> str | None:
        try:
            found = (await session.client.status(endpoint)).cluster_id
        except (Unauthorized, Forbidden):
            # The old cluster does not know a password that was set after the recovery.
            return "refuses this login, so it may serve the cluster"
        except (ClientError, ValueError):  # an edited list may have an invalid URL
            return None
        old = [one.cluster_id for one in abandoned if one.endpoint == endpoint]
        return f"serves the cluster {found}" if found in old else None

    endpoints = sorted({one.endpoint for one in abandoned})
    findings = (
        await session.gather([ask(one) for one in endpoints]) if abandoned else []
    )
    for endpoint, finding in zip(endpoints, findings, strict=True):
        if finding is not None:
            session.note(
                f"{endpoint} was named as lost, but {finding} from before the recovery:"
                ' take that address from all clients, and run "systemctl disable --now'
                ' kvdb" there'
            )
    return any(findings)
