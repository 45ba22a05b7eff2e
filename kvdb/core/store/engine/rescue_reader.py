"""
Reads what is left of a RocksDB database with bad blocks.

A block holds a few kilobytes of consecutive records of one file.  Older files may have
earlier versions of these records, which would reappear if the block were just left out.
So a bad block's whole range of keys is left out, in all files.

RocksDB does not tell that range, but its iterator fails exactly there: a scan finds the
last key before the block, and a bisection the first position after it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import define, field
from rocksdict import Options

from kvdb.common.key_range import KeyRange, merged
from kvdb.core.store.engine.base import EngineError, Pair
from kvdb.core.store.engine.rocks import RocksReader

END: Final = b"\xff"
"""An engine key after those of all records."""

_PRECISION_BYTES: Final = 128
"""By how many bytes the end of a lost range may be longer than its start."""

_MANIFEST: Final = re.compile(r"MANIFEST-\d+")
_DAMAGE: Final = re.compile(r"Corruption|Input/output error|No such file")

_BAD_FILE: Final = re.compile(r"\.sst|properties unsorted")
"""
Matches RocksDB's errors about a file of records.  The one about a file's properties,
which are parsed before their checksum is verified, wrongly names the manifest.
"""


class StoreUnreadable(EngineError):
    """
    Damage keeps a rescue from reading any key of a store.

    @ivar what: the part of the error message that describes the damage.
    """

    def __init__(self, what: str, advice: str) -> None:
        super().__init__(what + advice)
        self.what = what


@define(slots=True, eq=False)
class RescueReader(RocksReader):
    """
    A `RocksReader` whose scans leave out the ranges of bad blocks.  Opening it reads
    the whole database.  `get` still raises `EngineError` if it needs a bad block.

    @ivar lost: the ranges of engine keys that cannot be read, in order.
    @ivar guessed_manifest: the manifest that is used because RocksDB's file `CURRENT`
        names none; empty if that file is intact.
    """

    lost: Sequence[KeyRange] = field(init=False, default=())
    guessed_manifest: str = field(init=False, default="")
    _last_failure: str = field(init=False, default="")

    def __attrs_post_init__(self) -> None:
        RocksReader.__attrs_post_init__(self)
        try:
            self.lost = merged(self._find_lost())
        except BaseException:
            self.close()
            raise

    def refusal(self) -> Exception:
        """Return the error for a store whose `lost` ranges leave nothing to rescue."""
        return self._error(ValueError(self._last_failure.strip()))

    def _open(self, options: Options) -> None:
        try:
            RocksReader._open(self, options)
        except EngineError as error:
            if not _BAD_FILE.search(str(error)):
                raise
            # The manifest is intact, but a whole file is bad.  Without this check, only
            # the reads in that file's range of keys fail, as for a bad block.
            options.set_paranoid_checks(False)
            RocksReader._open(self, options)

    def _link_files(self) -> None:
        RocksReader._link_files(self)
        manifests = sorted(
            filter(_MANIFEST.fullmatch, os.listdir(self.scratch)),
            key=lambda name: int(name.removeprefix("MANIFEST-")),
        )
        current = f"{self.scratch}/CURRENT"
        if os.path.lexists(current):
            with open(current, "rb") as file:
                text = file.read(256).decode("latin-1")
            if not manifests or text in [f"{name}\n" for name in manifests]:
                return
            os.unlink(current)  # the link: writing through it would change the original
        if manifests:
            # The oldest is complete.  A newer one may have been in the making.
            self.guessed_manifest = manifests[0]
            with open(current, "x", encoding="ascii") as new:
                new.write(f"{manifests[0]}\n")

    def _error(self, error: Exception) -> Exception:
        text = str(error).replace(self.scratch, self.path)
        if "Permission denied" in text or not _DAMAGE.search(text):
            return RocksReader._error(self, error)
        return StoreUnreadable(
            f"the store in {self.path} cannot be read ({text})",
            ", so its keys cannot be rescued: use another member's directory, or"
            " restore a backup",
        )

    def _find_lost(self) -> Iterator[KeyRange]:
        low = b""
        while low < END:
            iterator = self._db.iter()
            iterator.seek(low)
            last = None
            while (key := iterator.key()) is not None:
                last = key
                iterator.next()
            if not (failure := self._failure(iterator)):
                return
            self._last_failure = failure
            start = low if last is None else last + b"\0"
            low = self._end_of_block(start)
            yield KeyRange(start, low)

    def _end_of_block(self, start: bytes) -> bytes:
        """Return the first position after the bad block that follows `start`."""
        # The message names the file and the block, so another bad block is told apart,
        # and the good blocks between the two are not lost.
        failure, _ = self._seek(start)
        width = len(start) + _PRECISION_BYTES
        bad, good = (int.from_bytes(one.ljust(width, b"\0")) for one in (start, END))
        while good - bad > 1:
            middle = (bad + good) // 2
            if failure and self._seek(middle.to_bytes(width))[0] == failure:
                bad = middle
            else:
                good = middle
        end = good.to_bytes(width)
        _, following = self._seek(end)
        # No record lies between the two, and a real key is the better name.
        return following if following and following[:1] == end[:1] else end

    def _seek(self, key: bytes) -> tuple[str, bytes | None]:
        """Return the error of a seek to `key`, if any, and the key that it finds."""
        iterator = self._db.iter()
        iterator.seek(key)
        return self._failure(iterator), iterator.key()

    def _failure(self, iterator: Any) -> str:
        """
        Return the damage that has stopped `iterator`; empty if there is none.

        @raise EngineError: it has stopped for another reason, such as a lack of rights.
        """
        try:
            iterator.status()
        except Exception as error:
            text = str(error)
            if "Permission denied" in text or not _DAMAGE.search(text):
                raise self._error(error) from error
            return text
        return ""

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        for lost in (*self.lost, KeyRange(high, high)):
            end = min(lost.low, high)
            if low < end:
                for pair in RocksReader.scan(self, low, end):
                    yield pair
                    if pair[0] + b"\0" == end:
                        break  # the next step would read the bad block
            low = max(low, lost.high or END)
