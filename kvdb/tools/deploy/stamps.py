"""
Tells what a person has edited in a file that `kvdbctl` has written.

The file ends with a stamp: comment lines that hold a short hash of each setting as it
was written.  The stamp is in the file itself, so that one atomic write changes both.
"""

from __future__ import annotations

import hashlib
import re
import textwrap
from collections.abc import Iterable
from typing import Final

_HEADING: Final = "# kvdbctl recognizes edits by the following lines, so leave them.\n"
_PREFIX: Final = "# written: "


def fingerprint(setting: str) -> str:
    """Return the short hash by which a stamp lists `setting`."""
    return hashlib.sha256(setting.encode()).hexdigest()[:8]


def stamped(text: str, words: Iterable[str]) -> str:
    """Return `text` followed by a stamp that lists `words`."""
    lines = textwrap.wrap(
        " ".join(words), 76, break_long_words=False, break_on_hyphens=False
    )
    return f"{text}\n{_HEADING}" + "".join(f"{_PREFIX}{one}\n" for one in lines)


def stamp_of(text: str) -> list[str]:
    """Return the words in the stamp of `text`; none if kvdb 0.3.0 has written it."""
    return " ".join(re.findall(f"^{_PREFIX}(.*)", text, re.MULTILINE)).split()


def without_stamp(text: str) -> str:
    """Return `text` as if nobody knew which of its settings `kvdbctl` has written."""
    return re.sub(f"^{_PREFIX}.*", "", text.replace(_HEADING, ""), flags=re.MULTILINE)
