"""
The description of a member's option, and the layout of `kvdb --help`.

The page docs/reference/options.md is generated from the same descriptions.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvdb.common.manual import manual_page
from kvdb.server.config.option_parsers import parse_path

DESCRIPTION: Final = (
    "Run one member of kvdb, a replicated key-value store.  Without options, the member"
    " is a cluster by itself, and serves clients at http://127.0.0.1:12380.  To set up"
    ' a cluster on several machines, see "kvdbctl init --help".'
)

_SOURCES: Final = (
    "Every option is also an environment variable (KVDB_DATA_DIR for --data-dir) and a"
    " setting in the file that --config names.  The command line overrides the"
    " environment, which overrides the file.  Sizes and times may have a unit, such as"
    ' 512MiB or 5s.  To use etcd\'s flags instead, see "kvdb etcd --help".  For'
    f" details, see {manual_page('reference/options.md')}."
)

_EXAMPLES: Final = """\
Examples:
  kvdb --data-dir ./data --history 24h
  kvdb --config /etc/kvdb/kvdb.toml
  kvdb --id 1 --port 12380 --cluster \\
      http://db1:12379,http://db2:12379,http://db3:12379"""

_WIDTH: Final = 79
"""The length of the longest line in the help."""

_MEANING_COLUMN: Final = 28
"""The column of the help in which the meaning of each option begins."""

_UNBREAKABLE_SPACE: Final = "\N{NO-BREAK SPACE}"


class Option(NamedTuple):
    """
    An option of a member.

    @ivar name: the name, without the leading dashes.
    @ivar value: the word that stands for its value in the help; empty for a flag.
    @ivar meaning: what the option does, in whole sentences.
    @ivar parse: converts the value's text, or raises `ValueError`.
    @ivar default: the text that is parsed if the option is not given.
    @ivar otherwise: describes the default in words, for an option without `default`.
    @ivar is_list: whether the value has several items, and so may be an array in the
        configuration file.
    """

    name: str
    value: str
    meaning: str
    parse: Callable[[str], Any] = parse_path
    default: str | None = None
    otherwise: str | None = None
    is_list: bool = False


def help_text(groups: Mapping[str, Sequence[Option]]) -> str:
    """Return the help that follows the usage line, for options by their heading."""
    parts = [_paragraph(DESCRIPTION, indent=2)]
    for heading, options in groups.items():
        parts.append("\n".join([f"{heading}:", *map(_entry, options)]))
    parts += [_EXAMPLES, _paragraph(_SOURCES, indent=2)]
    return "\n" + "\n\n".join(parts)


def _entry(option: Option) -> str:
    """Return the lines of `option`: its name, and beside or below it, its meaning."""
    meaning = option.meaning
    if default := option.default or option.otherwise:
        meaning += f"  [default:{_UNBREAKABLE_SPACE}{default}]"
    text = _paragraph(meaning, _MEANING_COLUMN).replace(_UNBREAKABLE_SPACE, " ")
    name = f"  --{option.name} {option.value}".rstrip()
    if len(name) + 2 > _MEANING_COLUMN:
        return f"{name}\n{text}"
    return name + text[len(name) :]


def _paragraph(text: str, indent: int) -> str:
    return textwrap.fill(
        text,
        _WIDTH,
        initial_indent=" " * indent,
        subsequent_indent=" " * indent,
        break_long_words=False,
        break_on_hyphens=False,  # the names of options stay whole
    )
