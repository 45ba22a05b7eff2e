"""
Makes the keys of the cluster match those of a source, for `import`.

::

    a KeySource --------------+                     +--> writer
                              +--> key_differences -+
    import_target (listing) --+                     +--> the caller's preview

Rules:

* Only keys whose value differs are written, so the command can be repeated, and a
  repetition after an interruption goes on where it is needed.
* Nothing is changed at the source.
* Surplus keys are deleted only with `--delete`, and only after the whole source has
  been read and has had at least one key.  A key that the source has is never surplus,
  even if it is not copied.
* A key is deleted only if it has no lease and has not changed since the import began.
  Any other key belongs to a program that is using the cluster, perhaps as its lock.
* Keys of etcd that keep their names get revisions far beyond etcd's, and older ones
  count as compacted: programs that resume a watch here are told to list again.  No
  other source affects the cluster's history.
* Keys of etcd that the cluster refuses as too long are left out, and listed at the end.
  Any other source is validated whole before the first write.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from attrs import define, field

from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.common.escaping import escaped
from kvdb.store.commands import REVISION_STEP
from kvdb.transfer.caller import Caller
from kvdb.transfer.file_source import Selection
from kvdb.transfer.import_target import ImportTarget, Listing
from kvdb.transfer.key_differences import Difference, Kind, differences, next_or_none
from kvdb.transfer.key_source import KeySource, SourceKey, SourcePage
from kvdb.transfer.sorted_keys import SortedKeys, sorted_keys
from kvdb.transfer.writer import OVERWRITE, Outcome, Step, Writer, WriteRules

MAX_LISTED_KEYS: Final = 1000
"""
How many refused keys `import` names in its summary.  Further ones are only counted.
"""

MAX_LISTED_SURPLUS: Final = 20
"""
How many of the surplus keys that remain `import` names in its summary.  Further ones
are only counted.
"""


@define(slots=True, kw_only=True)
class Summary:
    """
    The counts and problems of one run of `import`.

    @ivar revision: the revision at which the source was read; 0 if it has none.
    @ivar leased: keys that were not copied, as they have a lease.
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
    written: int = 0
    unchanged: int = 0
    leased: int = 0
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
        return self.written + self.unchanged + self.leased + self.left_out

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
        Count a key that was written, or that the cluster refused as invalid.

        @raise ClientError: any other refusal, which would meet the later keys too.
        """
        error = outcome.error
        if error is not None and not isinstance(error, BadRequest):
            raise error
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
) -> Summary:
    """
    Copy the selected keys of `source` into the cluster.

    @param advance: first advance the cluster's revision beyond the source's.
    @param delete: afterwards delete the keys with the new prefix that the source lacks.
    @param find_surplus: list the cluster's keys with that prefix, as `delete` requires.
    @param preview: if given, it is called with each change, and none is made.
    @param progress: called with the numbers of finished keys and of all keys.
    @raise Refused: `delete` is set and the source has no selected key.
    """
    of_copy, leased = selection.dest_prefix, selection.leased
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
    if preview is not None:
        await _preview(preview, found, leased, delete, done)
        if advance:
            caller.note(
                "the import would advance the revision beyond etcd's, which discards"
                " the cluster's history; --keep-history prevents that"
            )
        return done
    if advance:
        await _advance(caller, first.revision)
    found = _with_progress(found, lambda: progress(done.read, first.left))
    writer = Writer(caller.client, OVERWRITE, done.count_write)
    if listing is None or not delete:
        await _write(writer, found, leased, done, None)
        return done
    with sorted_keys() as surplus:
        await _write(writer, found, leased, done, surplus)
        done.deleted = 0
        rules = surplus_rules(listing.revision)
        deleter = Writer(caller.client, rules, done.count_deletion)
        await deleter.write(Step(one.key, None, 0) for one in surplus)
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


async def _preview(
    show: Callable[[Difference], None],
    found: AsyncIterator[Difference],
    leased: bool,
    delete: bool,
    done: Summary,
) -> None:
    """Show the changes that an import would make, and count each key."""
    deleted = 0
    async for difference in found:
        if difference.source is None:
            done.surplus = (done.surplus or 0) + 1
            if delete and difference.target and difference.target.lease is None:
                deleted += 1
                show(difference)
            else:
                done.name_remaining([difference.key])
        elif difference.source.has_lease and not leased:
            done.leased += 1
        elif difference.kind is Kind.SAME:
            done.unchanged += 1
        else:
            done.written += 1
            show(difference)
    done.deleted = deleted if delete else None


async def _write(
    writer: Writer,
    found: AsyncIterator[Difference],
    leased: bool,
    done: Summary,
    to_delete: SortedKeys | None,
) -> None:
    """
    Write the keys that are missing or changed, and count every key in `done`.

    @param to_delete: receives the surplus keys; None if they are to remain.
    """
    async for difference in found:
        if difference.source is None:
            done.surplus = (done.surplus or 0) + 1
            if to_delete is None:
                done.name_remaining([difference.key])
            else:
                to_delete.put(SourceKey(difference.key, b"", False))
        elif difference.source.has_lease and not leased:
            done.leased += 1
        elif difference.kind is Kind.SAME:
            done.unchanged += 1
        else:
            revision = 0 if difference.target is None else difference.target.revision
            await writer.add(Step(difference.key, difference.source.value, revision))
    await writer.flush()


async def _advance(caller: Caller, of_source: int) -> None:
    # Rounded, so that a repetition discards no history again.
    revision = (of_source // REVISION_STEP + 2) * REVISION_STEP
    try:
        await caller.client.compact(revision, advance=True)
    except (BadRequest, Forbidden, Refused, Unauthorized) as error:
        caller.note(
            f"the revision is not advanced ({error}): programs that resume a watch here"
            f" miss changes, until an admin runs kvdbctl compact --advance {revision}"
        )
