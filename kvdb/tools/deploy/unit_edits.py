"""
Carries the edits that a person has made in a systemd unit over to a newer text of it.
"""

from __future__ import annotations

import re
from typing import Final

from kvdb.tools.deploy.stamps import fingerprint, stamp_of, stamped

_PROGRAM: Final = re.compile(
    r'(?<=^ExecStart=)("?)/(?:[^"]*?|\S*)/(kvdb(?:ctl)?)\1(?= )'
)

_FIRST_STAMPS: Final = {
    "kvdb.service": (
        "d7617fe3 9a93f80a be0d6df7 cb7d05ac deb7bbc5 a9e3230c 9cb6d57f 2ec67b56 "
        "2e5228ab ab78079d c50d10b8 726e158b 8301668a 529d28b1 4ae717ae 83e79403 "
        "36d45645 413ee50a e663cc2c 9aa4a2ea 058d86e0 75b6ac18 6437a714 0a3bea99 "
        "f01351a0 ec0f3639 415f886b 9be616c8 8bd289c8 70d35f4b 7761c133 45f7540c "
        "209c386c 0a7754ac deab04ab fb2c3e45 4d50c326 a6a81f64 23ac57eb 648b1da1 "
        "3a9ac376 ad8f4e98 f26f35ce 33bdd173 8e02e144 6333128d 8a343575 "
    ),
    "kvdb-backup.service": (
        "7a0bf83a 9a93f80a a50716f5 fd78d9c3 9da5b490 2e5228ab ab78079d 172cf655 "
        "726e158b 529d28b1 e8ab14cc 4bcedfaa 6437a714 0a3bea99 ec0f3639 415f886b "
        "0a7754ac deab04ab fb2c3e45 a6a81f64 23ac57eb 33bdd173 6333128d "
    ),
    "kvdb-backup.timer": ("047a7ccb 5f6ddd09 4f9ea0c2 cb14b63b 3e654306 "),
}
"""The stamps that the units of kvdb 0.3.0, which has written none, would have had."""

_SUCCESSORS: Final = {"OnCalendar=*-*-* 02:00:00": "OnCalendar=*-*-* 04:10:00"}
"""
Lines of earlier releases' units, and today's lines in their place.  A person who has
replaced the former does not want the latter either: a timer would elapse at both times.
"""


def settings_of(text: str) -> list[tuple[str, str]]:
    """Return the section and the line of each setting in the text of a unit."""
    found, section = [], ""
    lines = [one.strip() for one in text.splitlines()]
    joined = "\n".join(one for one in lines if not one.startswith(("#", ";")))
    for line in joined.replace("\\\n", " ").splitlines():
        if line.startswith("["):
            section = line
        elif line:
            found.append((section, line))
    return found


def _mark(line: str) -> str:
    # The directory of the programs differs between installations, and is no edit.
    return fingerprint(_PROGRAM.sub(r"\2", line))


def with_stamp(text: str) -> str:
    """Return the text of a unit with a stamp, by which later edits are recognized."""
    return stamped(text, [_mark(line) for _, line in settings_of(text)])


def with_edits(text: str, name: str, edited: str) -> str:
    """
    Return `text` with the settings added and deleted that a person has added and
    deleted in `edited`, which is another text of the unit `name`.
    """
    written = set(stamp_of(edited) or _FIRST_STAMPS[name].split())
    settings = settings_of(edited)
    deleted = written - {_mark(line) for _, line in settings}
    deleted |= {_mark(new) for old, new in _SUCCESSORS.items() if _mark(old) in deleted}
    program = next(filter(None, map(_PROGRAM.search, text.splitlines())), None)
    lines = [one for one in text.splitlines() if _mark(one) not in deleted]
    for section, line in settings:
        if _mark(line) in written:
            continue
        added = line
        if program and (own := _PROGRAM.search(line)):
            # Edited arguments must not tie the unit to the earlier installation.
            added = line[: own.start()] + program[0] + line[own.end() :]
        if added not in lines:
            _append(lines, section, added)
    return "\n".join(lines) + "\n"


def _append(lines: list[str], section: str, line: str) -> None:
    """Insert `line` after the last setting of `section`, so that it overrides them."""
    if section not in lines:
        lines.append(section)
    last = lines.index(section)
    for number in range(last + 1, len(lines)):
        if lines[number].startswith("["):
            break
        if lines[number] and not lines[number].startswith("#"):
            last = number
    lines.insert(last + 1, line)
