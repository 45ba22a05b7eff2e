"""
`top`: show the busiest prefixes and clients of the cluster, and its watchers.

Each member counts only the requests that it serves, over a time of its own.  So the
members' counts are turned into rates, and the rates are added up.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import click

from kvdb.client.errors import ClientError, Unavailable
from kvdb.client.model import SlowWatcher, Top, Traffic
from kvdb.common.api_limits import MAX_TOP_DEPTH, MAX_TOP_ITEMS
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.cluster.state import member_endpoints
from kvdb.tools.cli.runtime.console import size_text
from kvdb.tools.cli.runtime.options import Amount, Command, Count
from kvdb.tools.cli.runtime.session import Session, reactor_job

DEFAULT_TOP_ROWS: Final = 10
"""How many rows each table of `kvdbctl top` has without `--limit`."""

MAX_TOP_INTERVAL: Final = 30.0
"""The longest interval of `kvdbctl top`; members stop counting if nobody asks."""

_CLEAR_SCREEN: Final = b"\x1b[H\x1b[2J"
_RATE_HEADS: Final = ("READS/S", "WRITES/S", "BYTES/S")

_Name = TypeVar("_Name", bound=Hashable)


class _Rates(NamedTuple):
    """The requests and bytes per second of one prefix or client."""

    reads: float = 0.0
    writes: float = 0.0
    size: float = 0.0

    def cells(self) -> tuple[str, str, str | None]:
        return f"{self.reads:.1f}", f"{self.writes:.1f}", size_text(round(self.size))

    def fields(self) -> dict[str, float]:
        names = ("reads_per_second", "writes_per_second", "bytes_per_second")
        return {name: round(rate, 3) for name, rate in zip(names, self, strict=True)}


class _WatchHolder(NamedTuple):
    """The number of watches that one client has open on one member."""

    watches: int
    member: int
    user: str | None
    address: str


class Summary(NamedTuple):
    """
    The reports of several members, merged.

    @ivar members: the ids of the members that have reported.
    @ivar watchers: each with the id of the member that serves it.
    @ivar watch_holders: the clients with the most watches on one member, since each
        member has its own limit.
    """

    members: Sequence[int]
    approximate: bool
    all_clients: bool
    prefixes: Sequence[tuple[bytes, _Rates]]
    clients: Sequence[tuple[tuple[str | None, str], _Rates]]
    watchers: Sequence[tuple[int, SlowWatcher]]
    watch_holders: Sequence[_WatchHolder] = ()


def merge(reports: Mapping[int, Top], limit: int) -> Summary:
    """Merge the reports of members, by id, and keep `limit` rows of each kind."""
    tops = reports.values()
    watchers = [(node, one) for node, top in reports.items() for one in top.watchers]
    holders = [
        _WatchHolder(watches, node, user, address)
        for node, top in reports.items()
        for (user, address), watches in top.watch_holders.items()
    ]
    return Summary(
        sorted(reports),
        any(top.approximate for top in tops),
        all(top.all_clients for top in tops),
        _busiest((top.prefixes, top.seconds) for top in tops)[:limit],
        _busiest((top.clients, top.seconds) for top in tops)[:limit],
        sorted(watchers, key=lambda row: -row[1].behind)[:limit],
        sorted(holders, key=lambda holder: -holder.watches)[:limit],
    )


def _busiest(
    tables: Iterable[tuple[Mapping[_Name, Traffic], float]],
) -> list[tuple[_Name, _Rates]]:
    total: dict[_Name, _Rates] = {}
    for table, seconds in tables:
        for name, counts in table.items() if seconds else ():
            reads, writes, size = total.get(name, _Rates())
            total[name] = _Rates(
                reads + counts.reads / seconds,
                writes + counts.writes / seconds,
                size + counts.size / seconds,
            )
    return sorted(total.items(), key=lambda row: -row[1].reads - row[1].writes)


@click.command(
    "top",
    cls=Command,
    epilog="It needs no leader, and also lists the clients that hold the most "
    "watches on a member.  On a terminal, the report is refreshed until you"
    " press Ctrl-C.  After the first report, rates are averages over 10 to "
    "20 seconds.  --json prints the lists of GET /_/top, with "
    '"reads_per_second", "writes_per_second" and "bytes_per_second" in '
    "place of the counts.",
)
@click.option(
    "-d",
    "--depth",
    type=Count(1, MAX_TOP_DEPTH),
    default=1,
    show_default=True,
    help="Parts of a prefix, each ending with a slash.",
)
@click.option(
    "--limit",
    type=Count(1, MAX_TOP_ITEMS),
    default=DEFAULT_TOP_ROWS,
    show_default=True,
    help="Rows in each table.",
)
@click.option(
    "--interval",
    type=Amount(0.1, MAX_TOP_INTERVAL),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="Time before the first report, and between reports.",
)
@click.option("--once", is_flag=True, help="Print one report, even on a terminal.")
@reactor_job
async def top(
    session: Session, depth: int, limit: int, interval: float, once: bool
) -> None:
    """Show the busiest prefixes and clients, and the slowest watchers."""
    refreshes = session.on_terminal and not (once or session.as_json)
    members = await session.client.members()
    ids = [member.id for member in members]
    endpoints = member_endpoints(session, members)
    await _ask(session, endpoints, depth)  # the members begin to count
    while True:
        await session.sleep(interval)
        reports = await _ask(session, endpoints, depth)
        summary = merge(reports, limit)
        missing = [node for node in ids if node not in reports]
        if session.as_json:
            session.json(_fields(summary, missing))
            return
        if refreshes:
            session.write(_CLEAR_SCREEN)
        _print(session, summary, missing)
        if not refreshes:
            return


async def _ask(
    session: Session, endpoints: Sequence[str], depth: int
) -> dict[int, Top]:
    """
    Return the reports of the members that give one, by id.

    @raise ClientError: no member does.
    """

    async def ask(endpoint: str) -> Top | ClientError:
        try:
            # A prefix can lead in the cluster without leading on any member.
            return await session.client.top(endpoint, depth=depth, rows=MAX_TOP_ITEMS)
        except ClientError as error:
            return error
        except ValueError as error:  # a reported client URL may be invalid
            return Unavailable(str(error))

    answers = await session.gather([ask(endpoint) for endpoint in endpoints])
    reports = {one.id: one for one in answers if isinstance(one, Top)}
    if not reports:
        errors = [one for one in answers if isinstance(one, ClientError)]
        raise min(errors, key=lambda error: isinstance(error, Unavailable))
    return reports


def _print(session: Session, summary: Summary, missing: Sequence[int]) -> None:
    right = (*_RATE_HEADS, "WATCHES", "BEHIND", "MEMBER")
    prefixes = [
        (*rates.cells(), escaped(prefix) or "(no prefix)")
        for prefix, rates in summary.prefixes
    ]
    session.table((*_RATE_HEADS, "PREFIX"), prefixes, right)
    session.line("")
    clients = [
        (*rates.cells(), user, address or None)
        for (user, address), rates in summary.clients
    ]
    session.table((*_RATE_HEADS, "USER", "ADDRESS"), clients, right)
    session.line("")
    holders = [
        (one.watches, one.member, one.user, one.address or None)
        for one in summary.watch_holders
    ]
    if holders:
        session.table(("WATCHES", "MEMBER", "USER", "ADDRESS"), holders, right)
        session.line("")
    watchers = [
        (
            one.behind,
            "paused" if one.paused else "catching up",
            node,
            one.user,
            one.address or None,
            _watched(one),
        )
        for node, one in summary.watchers
    ]
    if watchers:
        heads = ("BEHIND", "STATE", "MEMBER", "USER", "ADDRESS", "WATCH")
        session.table(heads, watchers, right)
    else:
        session.line("no watcher is behind")
    for node in missing:
        session.note(f"member {node} has not reported, so its requests are missing")
    if summary.approximate:
        session.note("there are too many prefixes or clients to count all requests")
    if not summary.all_clients:
        session.note("other users' clients are shown only with the permission admin")


def _watched(watcher: SlowWatcher) -> str:
    start = escaped(watcher.start)
    if watcher.kind == "range":
        return f"{start}..{escaped(watcher.end or b'')}"
    return f"{start}*" if watcher.kind == "prefix" else start


def _fields(summary: Summary, missing: Sequence[int]) -> dict[str, Any]:
    return {
        "members": summary.members,
        "missing_members": missing,
        "approximate": summary.approximate,
        "all_clients": summary.all_clients,
        "prefixes": [
            {**text_field("prefix", prefix), **rates.fields()}
            for prefix, rates in summary.prefixes
        ],
        "clients": [
            {"user": user, "address": address, **rates.fields()}
            for (user, address), rates in summary.clients
        ],
        "watchers": [_watcher_fields(node, one) for node, one in summary.watchers],
        "watch_holders": [one._asdict() for one in summary.watch_holders],
    }


def _watcher_fields(node: int, watcher: SlowWatcher) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "member": node,
        "user": watcher.user,
        "address": watcher.address,
    }
    if watcher.kind == "range":
        fields |= text_field("start", watcher.start)
        fields |= (
            {"end": None} if watcher.end is None else text_field("end", watcher.end)
        )
    else:
        fields |= text_field(watcher.kind, watcher.start)
    return fields | {"behind": watcher.behind, "paused": watcher.paused}
