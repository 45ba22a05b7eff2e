"""
`lease`: create, show, renew and end leases.
"""

from __future__ import annotations

import os

import click
from attrs import asdict, evolve

from kvdb.common.api_limits import MAX_TTL
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.runtime.options import Count, Group, lease_argument
from kvdb.tools.cli.runtime.session import Session, reactor_job, short_job

_ID = click.argument("lease", metavar="ID", callback=lease_argument)


@click.group("lease", cls=Group)
def lease() -> None:
    """Create, show, renew and end leases."""


@lease.command("create")
@click.argument("ttl", metavar="SECONDS", type=Count(1, MAX_TTL))
@short_job
async def create(session: Session, ttl: int) -> None:
    """Create a lease that ends SECONDS after its last renewal, and print its id."""
    made = await session.client.create_lease(ttl)
    session.result({"id": made, "ttl": ttl}, made)


@lease.command(
    "list",
    epilog='With --json, the field "has_keys" says whether a lease has keys.',
)
@click.option(
    "--without-keys", is_flag=True, help="List only the leases that have no keys."
)
@short_job
async def list_leases(session: Session, without_keys: bool) -> None:
    """List the leases, and say which have no keys."""
    found = [one async for one in session.client.leases()]
    empty = [one for one in found if one.has_keys is False]
    listed = empty if without_keys else found
    if session.as_json:
        for one in listed:
            session.json(asdict(one))
        return
    # Scripts split the lines into three fields, so only a terminal gets the fourth.
    heads = ("ID", "SECONDS", "LEFT", "KEYS")[: 4 if session.on_terminal else 3]
    rows = [
        (one.id, one.ttl, f"{one.seconds_left:.1f}", "yes" if one.has_keys else "none")
        for one in listed
    ]
    session.table(heads, [row[: len(heads)] for row in rows], ("SECONDS", "LEFT"))
    if empty and not without_keys:
        session.note(
            f"leases without keys: {len(empty)} of {len(found)}; --without-keys lists"
            " them"
        )


@lease.command("show")
@_ID
@short_job
async def show(session: Session, lease: str) -> None:
    """Print the time that lease ID has left, and its keys."""
    found = await session.client.lease(lease)
    keys = [key async for key in session.client.lease_keys(lease)]
    if session.as_json:
        found = evolve(found, has_keys=bool(keys))
        session.json({**asdict(found), "keys": [text_field("key", k) for k in keys]})
        return
    session.line(f"{found.seconds_left:.1f} of {found.ttl} seconds left")
    for key in keys:
        session.line(escaped(key) if session.on_terminal else os.fsdecode(key))


@lease.command("renew")
@_ID
@short_job
async def renew(session: Session, lease: str) -> None:
    """Let lease ID last for its whole time again."""
    ttl = await session.client.renew_lease(lease)
    session.result({"id": lease, "ttl": ttl}, f"it ends in {ttl} seconds")


@lease.command("end")
@_ID
@short_job
async def end(session: Session, lease: str) -> None:
    """End lease ID, and delete its keys."""
    await session.client.end_lease(lease)
    session.result({"id": lease}, "it has ended, and its keys are deleted")


@lease.command(
    "keep-alive",
    epilog="An outage that is longer than the lease ends this command.  For a key "
    "that returns by itself, use `kvdbctl run --register`.",
)
@_ID
@reactor_job
async def keep_alive(session: Session, lease: str) -> None:
    """
    Renew lease ID in time, until interrupted.  The exit status is 1 if it is lost.
    """
    async with session.client.keep_alive(lease) as kept:
        await kept.when_lost()
        kept.check()
