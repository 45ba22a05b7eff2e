"""
`auth`: enables and disables the accounts, and replaces the key that signs their tokens.
"""

from __future__ import annotations

import click

from kvdb.tools.cli.access.account_calls import Accounts, UsesAccessFile
from kvdb.tools.cli.runtime.options import Group
from kvdb.tools.cli.runtime.session import Session, short_job


@click.group("auth", cls=Group)
def auth() -> None:
    """Enable and disable accounts, and show which rules apply."""


@auth.command("enable")
@short_job
async def enable(session: Session) -> None:
    """Restrict every client to the permissions of its user.

    The user root must exist, and have the role root."""
    await Accounts(session).change("enable")
    _show(session, is_enabled=True)


@auth.command("disable")
@short_job
async def disable(session: Session) -> None:
    """
    Let every client that is served do everything.  Users and roles are kept.

    The member refuses this if it would then no longer serve you.
    """
    await Accounts(session).change("disable")
    _show(session, is_enabled=False)
    session.note(
        "members with --trusted-ca-file, as from init, now serve only clients with a"
        " certificate.  Others serve everybody if they have --listen-host, and"
        " otherwise only their own machine"
    )


@auth.command("rotate-key")
@short_job
async def rotate_key(session: Session) -> None:
    """
    Replace the key that signs login tokens.

    Clients of etcd must then log in again.  Run this after you have removed a machine.
    """
    await Accounts(session).change("rotate-key")
    session.result({"rotated": True}, "the key is replaced: all tokens are invalid")


@auth.command("status")
@short_job
async def status(session: Session) -> None:
    """Print whether accounts are enabled, or the member uses an access file."""
    try:
        is_enabled = await Accounts(session).are_enabled()
    except UsesAccessFile:
        text = "this member enforces its access file, and ignores accounts"
        session.result({"enabled": True, "access_file": True}, text)
    else:
        _show(session, is_enabled)


def _show(session: Session, is_enabled: bool) -> None:
    text = "enabled"
    if not is_enabled:
        text = "disabled: every client that is served may do everything"
    value = {"enabled": is_enabled, "access_file": False}
    session.result(value, f"accounts are {text}")
