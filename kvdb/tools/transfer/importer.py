"""
Makes the keys of the cluster match those of a source, for `import`.

::

    a KeySource --------------+                     +--> writer
                              +--> key_differences -+
    import_target (listing) --+                     +--> the caller's preview

Rules:

* Only keys whose value differs are written, so the command can be repeated, and a
  repetition after an interruption goes on where it is needed.
* Writes and deletions that fit into one transaction take one revision.  If they do not
  fit, or that transaction fails, all writes come before the first deletion.
* Nothing is changed at the source.
* Surplus keys are deleted only with `--delete`, and only after the whole source has
  been read and has had at least one key.  A key that the source has is never surplus,
  even if it is not copied.
* A key that has a lease in the cluster is not written, which would make it permanent.
* A key is deleted only if it has no lease and has not changed since the import began.
  Any other key belongs to a program that is using the cluster, perhaps as its lock.
* Keys of etcd that keep their names get revisions far beyond etcd's, and older ones
  count as compacted: programs that resume a watch here are told to list again.  If
  that would discard any history, the import is refused before it writes.
* Keys of etcd that the cluster refuses as too long are left out, and listed at the end.
  Any other source is validated whole before the first write.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from attrs import define, field

from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.common.escaping import escaped
from kvdb.core.store.commands import REVISION_STEP
from kvdb.tools.transfer.caller import Caller
from kvdb.tools.transfer.file_source import Selection
from kvdb.tools.transfer.import_target import ImportTarget, Listing
from kvdb.tools.transfer.key_differences import (
    Difference,
    Kind,
    differences,
    next_or_none,
)
from kvdb.tools.transfer.key_source import KeySource, SourceKey, SourcePage
from kvdb.tools.transfer.sorted_keys import SortedKeys, sorted_keys
from kvdb.tools.transfer.writer import (
    UNLESS_LEASED,
    AtomicWrite,
    Fate,
    Outcome,
    Step,
    Writer,
    WriteRules,
)

MAX_LISTED_KEYS: Final = 1000
"""
How many refused keys `import` names in its summary.  Further ones are only counted.
"""

MAX_LISTED_SURPLUS: Final = 20
"""
How many keys `import` names of each kind that it leaves alone, such as surplus keys.
Further ones are only counted.
"""


@define(slots=True)
class Named:
    """A number of keys or files, and the first `MAX_LISTED_SURPLUS` of their names."""

    count: int = 0
    names: list[bytes] = field(factory=list)

    def add(self, name: bytes) -> None:
        """Count a key or file."""
        self.count += 1
        if len(self.names) < MAX_LISTED_SURPLUS:
            self.names.append(name)

    def __str__(self) -> str:
        more = self.count - len(self.names)
        return ", ".join(map(escaped, self.names)) + (
            f" and {more} more" if more else ""
        )


@define(slots=True, kw_only=True)
class Summary:
    """
    The counts and problems of one run of `import`.

    @ivar revision: the revision at which the source was read; 0 if it has none.
    @ivar undo_revision: the cluster's revision before the first change; None if no key
        was changed.
    @ivar leased: keys that were not copied, as they have a lease.
    @ivar live_leases: keys that were not written, as they have a lease in the cluster.
    @ivar skipped: keys of the cluster whose files the source has skipped.
    @ivar left_out: keys that the cluster refused.
    @ivar surplus: keys with the prefix that the cluster has and the source lacks; None
        if the cluster's keys were not listed.
    @ivar deleted: surplus keys that were deleted; None without `--delete`.
    @ivar remaining: the first surplus keys that were not deleted.
    @ivar reasons: the first refused keys, each with the reason.
    @ivar hint: what to do about the last refusal.
    @ivar dry_run: whether the counts are of changes that were only shown.
    """

    revision: int = 0
    undo_revision: int | None = None
    written: int = 0
    unchanged: int = 0
    leased: int = 0
    live_leases: Named = field(factory=Named)
    skipped: Named = field(factory=Named)
    left_out: int = 0
    surplus: int | None = 0
    deleted: int | None = None
    remaining: list[bytes] = field(factory=list)
    reasons: list[str] = field(factory=list)
    hint: str = ""
    dry_run: bool = False

    @property
    def read(self) -> int:
        """The number of keys that were read from the source of the import."""
        not_copied = self.leased + self.live_leases.count + self.left_out
        return self.written + self.unchanged + not_copied

    def count_writes(self, count: int, refused: dict[bytes, BadRequest]) -> None:
        """Count a batch of `count` writes, including those that were `refused`."""
        self.written += count - len(refused)
        self.left_out += len(refused)
        for key, error in refused.items():
            self.hint = error.hint
            if len(self.reasons) < MAX_LISTED_KEYS:
                self.reasons.append(f"{escaped(key)}: {error}")

    def count_write(self, outcome: Outcome) -> None:
        """
        Count a key that was written, kept for its lease, or refused as invalid.

        @raise ClientError: any other refusal, which would meet the later keys too.
        """
        error = outcome.error
        if error is not None and not isinstance(error, BadRequest):
            raise error
        if outcome.fate is Fate.CONFLICT:
            self.live_leases.add(outcome.step.key)
        else:
            self.count_writes(1, {} if error is None else {outcome.step.key: error})

    def count_deletion(self, outcome: Outcome) -> None:
        """
        Count a surplus key that was deleted, or remember it if it was kept.

        @raise ClientError: the cluster refused the deletion.
        """
        if outcome.error is not None:
            raise outcome.error
        if outcome.is_applied:
            self.deleted = (self.deleted or 0) + 1
        else:
            self.name_remaining([outcome.step.key])

    def name_remaining(self, keys: Sequence[bytes]) -> None:
        """Remember surplus keys that are not deleted, as far as they will be listed."""
        self.remaining += keys[: MAX_LISTED_SURPLUS - len(self.remaining)]


async def run_import(
    caller: Caller,
    source: KeySource,
    selection: Selection,
    *,
    advance: bool,
    delete: bool,
    find_surplus: bool,
    preview: Callable[[Difference], None] | None,
    progress: Callable[[int, int], None],
    is_skipped: Callable[[bytes], bool] = lambda key: False,
) -> Summary:
    """
    Copy the selected keys of `source` into the cluster.

    @param advance: first advance the cluster's revision beyond the source's.
    @param delete: afterwards delete the keys with the new prefix that the source lacks.
    @param find_surplus: list the cluster's keys with that prefix, as `delete` requires.
    @param preview: if given, it is called with each change, and none is made.
    @param progress: called with the numbers of finished keys and of all keys.
    @param is_skipped: whether the source has a key that it does not yield.
    @raise Refused: `delete` is set and the source has no selected key, or `advance` is
        set and would discard history or is not permitted.
    """
    of_copy = selection.dest_prefix
    target = ImportTarget(caller.client)
    pages = source.pages(selection.prefix)
    first = await anext(pages)
    copies = _renamed(first, pages, selection)
    done = Summary(revision=first.revision, dry_run=preview is not None)
    listing: Listing | None = None
    try:
        listing = await target.listing(of_copy) if find_surplus else None
    except (Forbidden, Unauthorized):
        if delete:
            raise
        # A user needs permissions only for the keys that the source has.
        caller.note("surplus keys are not reported: this user may not list the prefix")
    if listing is None:
        found, done.surplus = target.look_up(copies), None
    else:
        found = differences(copies, listing.entries)
        if delete and not first.entries and not listing.is_empty:
            # A wrong URL or a mistyped prefix is more likely than the wish for this.
            raise Refused(
                "the source has no keys to import, so --delete would delete every key"
                + (f" that begins with {escaped(of_copy)}" if of_copy else ""),
                hint="Check the source and --prefix, or use kvdbctl delete --prefix.",
            )
    delete = delete and listing is not None
    done.deleted = 0 if delete else None
    found = _with_progress(found, lambda: progress(done.read, first.left))
    changes = _changes(found, selection, is_skipped, delete, done)
    if advance:
        await _advance(caller, first.revision, done.dry_run)
    if preview is not None:
        await _preview(preview, changes, done)
        return done
    undo = await target.revision()
    rules = surplus_rules(0 if listing is None else listing.revision)
    steps = _try_one_revision(caller, changes, rules, done)
    try:
        with sorted_keys() as surplus:
            writer = Writer(caller.client, UNLESS_LEASED, done.count_write)
            await writer.write_stream(_writes(steps, surplus))
            deleter = Writer(caller.client, rules, done.count_deletion)
            await deleter.write(Step(one.key, None, 0) for one in surplus)
    except BaseException:
        # A second run could not tell this revision.
        caller.note(
            "the import is incomplete: run it again to finish it, or roll back to"
            f" --revision {undo} to undo what it has changed",
            undo_revision=undo,
        )
        raise
    if done.written or done.deleted:
        done.undo_revision = undo
    return done


def surplus_rules(revision: int) -> WriteRules:
    """The rules for deleting surplus keys, in an import that began at `revision`."""
    return WriteRules(keep_changed_after=revision, keep_leased=True)


async def _renamed(
    first: SourcePage, later: AsyncIterator[SourcePage], selection: Selection
) -> AsyncIterator[SourceKey]:
    """Yield the keys of all pages, under the names that they get in the cluster."""
    page: SourcePage | None = first
    while page is not None:
        for one in page.entries:
            yield selection.renamed(one)
        page = await next_or_none(later)


async def _with_progress(
    found: AsyncIterator[Difference], progress: Callable[[], None]
) -> AsyncIterator[Difference]:
    """Pass `found` on, and call `progress` at the start and after each key."""
    progress()
    async for difference in found:
        yield difference
        progress()


async def _changes(
    found: AsyncIterator[Difference],
    selection: Selection,
    is_skipped: Callable[[bytes], bool],
    delete: bool,
    done: Summary,
) -> AsyncIterator[Difference]:
    """Yield the keys to write or delete, and count all others in `done`."""
    async for difference in found:
        key, source, target = difference.key, difference.source, difference.target
        is_leased = target is not None and target.lease is not None
        if source is None and is_skipped(selection.original(key)):
            done.skipped.add(key)
        elif source is None:
            done.surplus = (done.surplus or 0) + 1
            # The writer would keep a leased key too, but not within one revision.
            if delete and not is_leased:
                yield difference
            else:
                done.name_remaining([key])
        elif source.has_lease and not selection.leased:
            done.leased += 1
        elif difference.kind is Kind.SAME:
            done.unchanged += 1
        elif is_leased:
            # The writer would keep it too, but only after splitting its transaction.
            done.live_leases.add(key)
        else:
            yield difference


async def _preview(
    show: Callable[[Difference], None],
    changes: AsyncIterator[Difference],
    done: Summary,
) -> None:
    """Show and count the changes that an import would make."""
    async for change in changes:
        show(change)
        if change.source is None:
            done.deleted = (done.deleted or 0) + 1
        else:
            done.written += 1


async def _try_one_revision(
    caller: Caller,
    changes: AsyncIterator[Difference],
    deletion_rules: WriteRules,
    done: Summary,
) -> AsyncIterator[Step]:
    """Apply and count all `changes` in one transaction, or else yield their steps."""
    atomic = AtomicWrite()
    async for change in changes:
        rules = deletion_rules if change.source is None else UNLESS_LEASED
        if not atomic.add(_step(change), rules):
            break
    else:
        if len(atomic.steps) > 1 and await _apply(caller, atomic):
            for step in atomic.steps:
                count = done.count_deletion if step.value is None else done.count_write
                count(Outcome(step, step.fate, None))
            return
    for step in atomic.steps:
        yield step
    async for change in changes:
        yield _step(change)


async def _apply(caller: Caller, atomic: AtomicWrite) -> bool:
    """Return whether `atomic` could be applied, and tell the user if it could not."""
    try:
        if await atomic.apply(caller.client):
            return True
        why = "a key has a lease or was written during the import"
    except (BadRequest, Refused):
        # The writer finds the key that is at fault, and reports the reason with it.
        why = "the cluster refused the transaction"
    caller.note(f"importing in parts instead of one revision, as {why}")
    return False


def _step(change: Difference) -> Step:
    value = None if change.source is None else change.source.value
    revision = 0 if change.target is None else change.target.revision
    return Step(change.key, value, revision)


async def _writes(
    steps: AsyncIterator[Step], to_delete: SortedKeys
) -> AsyncIterator[Step]:
    """Yield writes of missing and changed keys, and add surplus ones to `to_delete`."""
    async for step in steps:
        if step.value is None:
            to_delete.put(SourceKey(step.key, b"", False))
        else:
            yield step


async def _advance(caller: Caller, of_source: int, dry_run: bool) -> None:
    """
    Advance the cluster's revision far beyond `of_source`, unless it is there already.

    @raise Refused: that would discard history, or the user may not do it.
    """
    # Rounded, so that a repeated import finds the revision advanced.
    revision = (of_source // REVISION_STEP + 2) * REVISION_STEP
    # The status of a member that lags could show a cluster in use as a new one.
    current = await ImportTarget(caller.client).revision()
    compacted = (await caller.client.status()).compacted_revision
    if compacted >= revision:
        return
    need = "watches that move here from etcd need a higher revision"
    choices = (
        "Nothing was written.  If no program moves here from etcd, add --keep-history."
        "  Otherwise an admin first discards the history with: kvdbctl compact"
        f" --advance {revision}"
    )
    if current > max(compacted, 1):  # a new cluster is at revision 1
        raise Refused(f"{need}, which would discard the history", hint=choices)
    if dry_run:
        caller.note(
            f"the import would advance the revision to {revision}, which requires the"
            " permission admin; --keep-history prevents that"
        )
        return
    try:
        await caller.client.compact(revision, advance=True)
    except (BadRequest, Forbidden, Refused, Unauthorized) as error:
        raise Refused(f"{need}, but: {error}", hint=choices) from error
    caller.note(
        f"the revision is advanced to {revision}, so that watches from etcd list their"
        " keys again"
    )
