"""
Reads and validates all keys of a file, a directory or a backup, before `import` writes
the first one.

::

    reader of the format --> Selection --> SortedKeys --> ImportTarget.refusal
    (syntax)                 (prefix)      (duplicates)   (the cluster's limits)
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from typing import BinaryIO, Final

from attrs import frozen

from kvdb.client.errors import Refused
from kvdb.common.escaping import escaped, shell_word
from kvdb.common.json_fields import MAX_SHOWN_NAME
from kvdb.tools.transfer.caller import Caller
from kvdb.tools.transfer.formats.detection import Format
from kvdb.tools.transfer.formats.entries import InvalidInput, Located, read_document
from kvdb.tools.transfer.formats.env_file import read_env
from kvdb.tools.transfer.formats.json_document import (
    read_consul_export,
    read_etcdctl_dump,
    read_json_object,
)
from kvdb.tools.transfer.formats.json_lines import read_json_lines
from kvdb.tools.transfer.formats.toml_document import read_toml
from kvdb.tools.transfer.formats.yaml_document import read_yaml_document
from kvdb.tools.transfer.import_target import ImportTarget
from kvdb.tools.transfer.key_source import SourceKey, SourcePage, in_pages
from kvdb.tools.transfer.sorted_keys import SortedKeys
from kvdb.tools.transfer.writer import is_neighbour

KEYS_PER_TURN: Final = 1000
"""How many keys are read from a file before the reactor may handle a signal."""

_USUAL_KEY_BYTES: Final = 4096
"""The default limit on keys.  A longer key is tried on the cluster as it is read."""

_DOCUMENT_READERS: Final = {
    Format.JSON: read_json_object,
    Format.CONSUL: read_consul_export,
    Format.TOML: read_toml,
    Format.YAML: read_yaml_document,
    Format.ETCDCTL: read_etcdctl_dump,
    Format.ENV: read_env,
}


@frozen(slots=True)
class Selection:
    """
    Which keys of a source are imported, and under which names.

    @ivar prefix: only the keys that begin with it are imported.
    @ivar dest_prefix: replaces `prefix` in the imported keys.
    @ivar leased: whether keys that have a lease are imported.
    """

    prefix: bytes
    dest_prefix: bytes
    leased: bool

    @classmethod
    def of(
        cls, kind: Format, prefix: bytes, dest_prefix: bytes | None, leased: bool
    ) -> Selection:
        """Interpret `--prefix` and `--dest-prefix` for a source of this `kind`."""
        if kind.has_paths:
            # All keys begin with a slash, which the user does not see in the file.
            prefix = b"/" + prefix.removeprefix(b"/")
            if dest_prefix and prefix.endswith(b"/"):
                dest_prefix = dest_prefix.removesuffix(b"/") + b"/"
        return cls(prefix, prefix if dest_prefix is None else dest_prefix, leased)

    def renamed(self, entry: SourceKey) -> SourceKey:
        """Return a key of the source under the name that it gets in the cluster."""
        key = self.dest_prefix + entry.key[len(self.prefix) :]
        return SourceKey(key, entry.value, entry.has_lease)

    def original(self, key: bytes) -> bytes:
        """Return the name that a `key` of the cluster has in the source."""
        return self.prefix + key[len(self.dest_prefix) :]


@frozen(slots=True)
class ValidatedKeys:
    """
    The `KeySource` of the keys that `validate` has selected.

    @ivar _revision: that of a backup; 0 for other sources, which have none.
    """

    _keys: SortedKeys
    _revision: int

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """Yield all keys.  `prefix` must be that by which they were selected."""
        left = len(self._keys)
        for entries in in_pages(self._keys):
            yield SourcePage(self._revision, left, entries)
            left -= len(entries)


def read_text_file(
    kind: Format, file: BinaryIO, deleting: bytes | None
) -> Iterator[Located]:
    """
    Yield the keys of a file in one of the text formats.

    @param deleting: the prefix that is to match the file; None without `--delete`.
    """
    if kind is Format.JSON_LINES:
        yield from read_json_lines(file, deleting)
    else:
        yield from _DOCUMENT_READERS[kind](read_document(file))


async def validate(
    session: Caller, found: Iterable[Located], selection: Selection, keys: SortedKeys
) -> None:
    """
    Add the selected keys of `found` to `keys`, and check that all can be written.

    @raise InvalidInput: a key occurs twice, the cluster would refuse a key or a value,
        or the prefix excludes every key.
    """
    longest: Located | None = None
    largest: Located | None = None
    excluded = 0
    target = ImportTarget(session.client)
    tried_length = 0
    for number, one in enumerate(found, 1):
        if number % KEYS_PER_TURN == 0:
            await session.sleep(0)
        entry = one.entry
        if not entry.key.startswith(selection.prefix):
            excluded += 1
            continue
        if (earlier := keys.add(entry, one.place)) is not None:
            key = escaped(entry.key[:MAX_SHOWN_NAME])
            raise InvalidInput(f"{one.place}: the key {key} is also in {earlier}")
        if entry.has_lease and not selection.leased:
            continue
        if entry.key == selection.prefix and not selection.dest_prefix:
            raise InvalidInput(f"{one.place}: the key is empty without its prefix")
        if longest is None or len(entry.key) > len(longest.entry.key):
            longest = one
        if len(entry.key) > max(_USUAL_KEY_BYTES, 2 * tried_length):
            # Each key repeats the names above it, so one long name in a small document
            # could fill the disk before the check at the end.
            tried_length = len(entry.key)
            await _check_limits(target, selection, one)
        if largest is None or entry.size > largest.entry.size:
            largest = one
    if excluded:
        _report_excluded(session, excluded, selection.prefix, len(keys))
    # The limits are settings of the members.  If these two keys pass, all others do.
    for extreme in (longest,) if longest is largest else (longest, largest):
        if extreme:
            await _check_limits(target, selection, extreme)


async def _check_limits(
    target: ImportTarget, selection: Selection, one: Located
) -> None:
    if why := await target.refusal(selection.renamed(one.entry)):
        raise InvalidInput(f"{one.place}: {why}")


async def protect_neighbours(
    session: Caller, selection: Selection, keys: Iterable[SourceKey]
) -> None:
    """
    Refuse to make the prefix /app match `keys` if they all go under /app/, and the
    cluster has a key such as /apple.  The user has most likely left out the slash.

    @raise Refused: `--delete` would delete such a key.
    """
    prefix = selection.dest_prefix
    if not prefix or prefix.endswith(b"/"):
        return
    following = {one.key[len(selection.prefix) :][:1] for one in keys}
    if not following or following - {b"", b"/"}:
        return
    # The neighbours sort before and after the directory; "0" is the byte after "/".
    for start in (prefix + b"\0", prefix + b"0"):
        pages = session.client.pages(prefix, start=start, page_keys=1, keys_only=True)
        for one in (await anext(pages)).entries:
            if is_neighbour(prefix, one.key):
                options = "--prefix " + shell_word(selection.prefix + b"/")
                if prefix != selection.prefix:
                    options += " --dest-prefix " + shell_word(prefix + b"/")
                raise Refused(
                    f"the source's keys go under {escaped(prefix)}/, but --delete would"
                    f" also delete {escaped(one.key)}: use {options}",
                    hint="Nothing was written.",
                )


def _report_excluded(session: Caller, count: int, prefix: bytes, others: int) -> None:
    shown = escaped(prefix)
    if not others:
        raise InvalidInput(
            f"none of its keys begins with {shown}.  --prefix selects keys; to write"
            f" them all under a prefix, use --dest-prefix {shell_word(prefix)}"
        )
    session.note(f"not copied, as they do not begin with {shown}: {count}")
