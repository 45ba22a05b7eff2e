"""
`rollback`: returns the keys with a prefix to their values at an earlier revision, which
it reads from the cluster's history or from a backup.

The command plans (`kvdb.tools.transfer.rollback_plan`), shows the plan, asks, and then
writes (`kvdb.tools.transfer.writer`).  It keeps no state between runs: a second run
finds only the keys that still differ, which is how an interrupted rollback continues.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import click
from attrs import frozen
from rich.progress import BarColumn, MofNCompleteColumn, Progress

from kvdb.client.errors import Compacted, OutcomeUnknown
from kvdb.common.api_limits import MAX_REVISION
from kvdb.common.escaping import escaped, printable, shell_word
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.keys.reading_progress import reading_patience, reading_progress
from kvdb.tools.cli.keys.revision_by_time import revision_by_time
from kvdb.tools.cli.runtime.console import CONFLICT, DONE, FAILED, REFUSED
from kvdb.tools.cli.runtime.moments import Moment, time_option
from kvdb.tools.cli.runtime.options import FILE_NAME, Command, Count, key_argument
from kvdb.tools.cli.runtime.progress import label_column
from kvdb.tools.cli.runtime.session import Job, Session
from kvdb.tools.transfer.backup_target import (
    check_time_reached,
    is_of_cluster,
    own_history,
)
from kvdb.tools.transfer.key_source import SourceKey
from kvdb.tools.transfer.rollback_plan import (
    LeasePolicy,
    Plan,
    Planner,
    current_revision,
)
from kvdb.tools.transfer.sorted_keys import sorted_keys
from kvdb.tools.transfer.writer import (
    IF_UNCHANGED,
    WRITES,
    Fate,
    Tally,
    Writer,
    is_neighbour,
)

MAX_PREVIEW_KEYS: Final = 20
"""The number of keys of each kind that the preview lists without `--json`."""

_KEPT: Final = (Fate.LEASE_ENDED, Fate.LEASE_LIVE)

_HEADINGS: Final = {
    Fate.CREATE: "to write back (deleted since)",
    Fate.UPDATE: "to overwrite (changed since)",
    Fate.DELETE: "to delete (created since)",
    Fate.LEASE_ENDED: "left alone (the lease has ended; --ended-leases writes them"
    " back without one)",
    Fate.LEASE_LIVE: "left alone (a live lease, perhaps of a lock; --live-leases"
    " includes them)",
}

_FROM_A_BACKUP: Final = (
    'Only a backup has that state: add --from with its file or URL.  "kvdbctl snapshot'
    ' restore" creates a new cluster from it instead.'
)

_KEYS_IN_A_TURN: Final = 1000
"""The keys that are read from a backup before the reactor may handle a signal."""


@frozen(slots=True)
class _Options:
    """
    The command line of a rollback.

    @ivar target: the revision or time to return to; None for the backup's newest.
    @ivar backup: the file or URL that has the earlier keys; None for the history.
    @ivar may_ask: whether there is a terminal on which to ask for confirmation.
    """

    prefix: bytes
    target: int | Moment | None
    policy: LeasePolicy
    dry_run: bool
    yes: bool
    may_ask: bool
    backup: str | None = None


@click.command(
    "rollback",
    cls=Command,
    epilog="Keys with a lease are left alone by default, because a rollback could "
    "take a lock from its holder, or revive one that is never released.\n\n"
    "Without a terminal, or with --json, it writes only if you give --yes."
    '  The fields "create", "update", "delete", "lease_ended", '
    '"lease_live", "conflict" and "refused" of --json each have a "count" '
    'and "keys".  "revision" is the revision returned to, and '
    '"undo_revision" undoes the rollback.',
)
@click.argument("prefix", required=False)
@click.option("--all", "all_keys", is_flag=True, help="Roll back all keys.")
@click.option(
    "--revision", type=Count(1, MAX_REVISION), help="Return to this revision."
)
@time_option
@click.option(
    "--from",
    "backup",
    type=FILE_NAME,
    metavar="FILE_OR_URL",
    help="Take the earlier keys from this backup, instead of the cluster's history.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--ended-leases",
    is_flag=True,
    help="Write back keys whose lease has ended, without a lease.",
)
@click.option(
    "--live-leases",
    is_flag=True,
    help="Roll back keys with a live lease too.  This can break locks.",
)
def rollback(
    prefix: str | None,
    all_keys: bool,
    revision: int | None,
    time: Moment | None,
    dry_run: bool,
    yes: bool,
    ended_leases: bool,
    live_leases: bool,
    backup: str | None = None,
) -> Job:
    """
    Return the keys that begin with PREFIX to an earlier revision or time.

    It shows what would change, and asks.  Earlier values are written as new revisions,
    and keys created since are deleted.  A key that changes after the preview is left
    alone.
    """
    if (prefix is None) != all_keys:
        raise click.UsageError("requires either PREFIX or --all")
    if prefix == "":  # too often a variable that was not set
        raise click.UsageError("the prefix is empty: use --all for all keys")
    target = revision or time
    if (target is None and backup is None) or (revision and time is not None):
        raise click.UsageError("requires either --revision or --time")
    options = _Options(
        key_argument(prefix or "", or_all=True),
        target,
        LeasePolicy(ended_leases, live_leases),
        dry_run,
        yes,
        _has_terminal(),
        backup,
    )
    return lambda session: _roll_back(session, options)


def _has_terminal() -> bool:
    return sys.stdin.isatty()


async def _roll_back(session: Session, options: _Options) -> int:
    with sorted_keys() as steps:
        plan = Plan(steps)
        revision, current = await _make_plan(session, options, plan)
        summary: dict[str, Any] = {
            **text_field("prefix", options.prefix),
            "revision": revision,
            "preview_revision": current,
            "dry_run": options.dry_run,
            "unchanged": plan.unchanged,
            "without_lease": plan.without_lease,
        }
        if options.backup is not None:
            summary["from"] = options.backup
        if not session.as_json:
            _preview(session, options, plan, revision, current)
        _point_out_neighbours(session, options.prefix, plan)
        if options.dry_run or not plan.tally.writes:
            if session.as_json:
                fields = _tally_json(plan.tally)
                session.json({**summary, **fields, "undo_revision": None})
            else:
                is_empty = not plan.tally.writes
                session.line(
                    "nothing to do" if is_empty else "dry run: nothing changed"
                )
            return DONE
        if options.backup is None:
            await _warn_of_compaction(session, plan, revision)
        if not options.yes and not _confirmed(session, options, plan):
            session.note("nothing changed")
            return FAILED
        # Read again, so that an undo keeps what others wrote while the user decided.
        undo = await current_revision(session.client, options.prefix)
        writer = await _write(session, plan, revision, undo, options.backup)
    return _report(session, summary, plan, writer, undo)


async def _make_plan(
    session: Session, options: _Options, plan: Plan
) -> tuple[int, int]:
    """Fill `plan`, and return the earlier and the current revision that it compares."""
    target = options.target
    revision = target if isinstance(target, int) else None
    time_ms = None
    if isinstance(target, Moment):
        time_ms = target.past_ms(session.reactor.seconds())
    planner = Planner(session.client, options.policy, plan)
    if options.backup is not None:
        return await _compare_with_backup(
            session, planner, options.prefix, options.backup, revision, time_ms
        )
    try:
        if time_ms is not None:
            revision = await revision_by_time(session, time_ms)
        assert revision is not None, "a rollback without a target"
        current = await current_revision(session.client, options.prefix)
        with _progress(session, "comparing", None) as advance:
            await planner.compare(options.prefix, revision, current, lambda: advance(1))
    except Compacted as error:
        error.hint = _FROM_A_BACKUP
        raise
    return revision, current


async def _compare_with_backup(
    session: Session,
    planner: Planner,
    prefix: bytes,
    backup: str,
    revision: int | None,
    time_ms: int | None,
) -> tuple[int, int]:
    """Like `_make_plan`, for the state that `backup` has at a revision or a time."""
    # Imported here, because it loads RocksDB.
    from kvdb.tools.transfer.backup_source import backup_source

    # An unreachable cluster or a missing permission shows before the long download.
    await current_revision(session.client, prefix)
    status = await session.client.status()
    progress, own = reading_progress(session, backup), own_history(status)
    with backup_source(
        backup,
        revision,
        progress=progress,
        time_ms=time_ms,
        own=own,
        patience=reading_patience(session),
    ) as source:
        for note in source.notes:
            session.note(note)
        await check_time_reached(session, source, status, prefix, time_ms)
        if not is_of_cluster(source, status):
            other_id, own_id = f"{source.cluster_id:016x}", status.cluster_id
            session.note(
                f"WARNING: the backup is of another cluster ({other_id}) than this one"
                f" ({own_id}).  Unless this one was restored or recovered from it,"
                " check --from and the endpoints"
            )

        async def keys() -> AsyncIterator[tuple[SourceKey, int]]:
            for count, one in enumerate(source.keys_with_leases(prefix), 1):
                yield one
                if count % _KEYS_IN_A_TURN == 0:
                    await session.sleep(0)

        current = await current_revision(session.client, prefix)
        with _progress(session, "comparing", None) as advance:
            await planner.compare_with(keys(), prefix, current, lambda: advance(1))
        return source.revision, current


def _preview(
    session: Session, options: _Options, plan: Plan, revision: int, current: int
) -> None:
    prefix = options.prefix
    what = f"keys that begin with {escaped(prefix)}" if prefix else "all keys"
    where = "" if options.backup is None else f" of {printable(options.backup)}"
    session.line(f"{what}, from revision {current} back to revision {revision}{where}:")
    for fate, heading in _HEADINGS.items():
        _list_keys(session, plan.tally, fate, heading, MAX_PREVIEW_KEYS)
    session.line(f"{plan.unchanged} unchanged")
    if plan.without_lease:
        session.line(
            f"{plan.without_lease} of the keys to write had a lease that has ended, and"
            " will no longer expire"
        )


def _point_out_neighbours(session: Session, prefix: bytes, plan: Plan) -> None:
    """Warn if the rollback of a prefix such as /app changes a key such as /apple."""
    for step in plan:
        if is_neighbour(prefix, step.key):
            directory = prefix + b"/"
            session.note(
                f"{escaped(prefix)} also includes {escaped(step.key)}: for only the"
                f" keys under {escaped(directory)}, give the prefix"
                f" {shell_word(directory)}"
            )
            return


def _list_keys(
    session: Session, tally: Tally, fate: Fate, heading: str, most: int | None = None
) -> None:
    count, keys = tally.counts[fate], tally.keys[fate][:most]
    if count:
        session.line(f"{count} {heading}:")
    for key in keys:
        session.line(f"  {escaped(key)}")
    if count > len(keys):
        session.line(f"  and {count - len(keys)} more")


async def _warn_of_compaction(session: Session, plan: Plan, revision: int) -> None:
    """Warn if the rollback's own writes may push `revision` out of the history."""
    compacted = (await session.client.status()).compacted_revision
    if plan.may_compact(revision, compacted):
        session.note(
            f"WARNING: the history begins at revision {compacted}.  This run holds all"
            f" values that it needs, but if it is interrupted, revision {revision} may"
            " be compacted before you can repeat it"
        )


def _confirmed(session: Session, options: _Options, plan: Plan) -> bool:
    if session.as_json:
        raise click.UsageError("--json requires --yes or --dry-run")
    if not options.may_ask:
        raise click.UsageError(
            "nothing changed: confirmation requires a terminal. Use --yes to continue"
            " without one"
        )
    count = plan.tally.writes
    session.errors.write(f"Change {count} key{'' if count == 1 else 's'}? [y/N] ")
    session.errors.flush()
    answer = b""
    # A longer read would wait for more than the line that the user types.
    while (byte := session.input.read(1)) not in (b"", b"\n"):
        answer += byte
    return answer.strip().lower() in (b"y", b"yes")


async def _write(
    session: Session, plan: Plan, revision: int, undo: int, backup: str | None
) -> Writer:
    writer, total = Writer(session.client, IF_UNCHANGED), plan.tally.writes
    try:
        with _progress(session, "writing", total) as advance:
            await writer.write(plan, advance)
    except BaseException as error:
        if isinstance(error, OutcomeUnknown):
            # The usual advice names --idempotency-key, which a rollback does not need.
            error.idempotency_key, error.hint = "", "The rollback is safe to repeat."
        # A duration in --time would mean another revision in the next run.
        session.note(
            f"the rollback stopped after at least {writer.tally.writes} of {total}"
            f" keys: run it with --revision {revision} to finish it, or with --revision"
            f" {undo}{'' if backup is None else ' and without --from'} to undo it",
            revision=revision,
            undo_revision=undo,
        )
        raise
    return writer


def _report(
    session: Session, summary: dict[str, Any], plan: Plan, writer: Writer, undo: int
) -> int:
    """Print the result of a rollback that has written, and return the exit status."""
    done = writer.tally
    is_partial = done.writes < plan.tally.writes
    if session.as_json:
        for fate in _KEPT:
            done.merge(fate, plan.tally)
        refusal = {"refusal": writer.refusal} if writer.refusal else {}
        session.json({**summary, **_tally_json(done), **refusal, "undo_revision": undo})
    else:
        for fate, why in (
            (Fate.CONFLICT, "changed after the preview"),
            (Fate.LEASE_ENDED, "the lease ended after the preview"),
            (Fate.REFUSED, f"refused: {writer.refusal}"),
        ):
            _list_keys(session, done, fate, f"not rolled back ({why})")
        created, updated, deleted = (done.counts[fate] for fate in WRITES)
        session.line(
            f"{created} written back, {updated} overwritten, {deleted} deleted"
        )
        if done.writes:
            how = ", without --from" if "from" in summary else ""
            session.line(f"to undo this, roll back to --revision {undo}{how}")
    if done.counts[Fate.REFUSED]:
        return REFUSED
    return CONFLICT if is_partial else DONE


def _tally_json(tally: Tally) -> dict[str, Any]:
    return {
        fate.value: {
            "count": tally.counts[fate],
            "keys": [text_field("key", key) for key in tally.keys[fate]],
        }
        for fate in Fate
    }


@contextmanager
def _progress(
    session: Session, label: str, total: int | None
) -> Iterator[Callable[[int], None]]:
    """Show a progress bar on a terminal, and provide the function that advances it."""
    console = session.console
    columns = label_column(label), BarColumn(), MofNCompleteColumn()
    with Progress(
        *columns, console=console, disable=not console.is_terminal, transient=True
    ) as bar:
        task = bar.add_task("", total=total)
        yield lambda keys: bar.advance(task, keys)
