"""
Generates the commands, options and exit statuses in docs/reference/kvdbctl.md.

The page has every command's docstring and options.  Only `kvdbctl help` shows the
ranges of options, and a command's epilog, which is the place for its finer points.
"""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from typing import Final

import click

from kvdb.client.profile import DEFAULT_ENDPOINTS
from kvdb.tools.cli.commands import SECTIONS, tree
from kvdb.tools.cli.runtime import console
from kvdb.tools.cli.runtime.command_client import COMMAND_SECONDS
from kvdb.tools.cli.runtime.options import ALIASES, FileName

_WIDTH: Final = 100

_SHARED_USES: Final = 3
"""An option that this many commands have is described only once."""

_COMMON_DEFAULTS: Final = {
    "--endpoints": DEFAULT_ENDPOINTS,
    "--timeout": COMMAND_SECONDS,
}
"""Click does not know these defaults, because a profile can replace them."""

_CODE: Final = re.compile(
    r"""`[^`]*` | (?P<code>
        \{".*\}                                 # JSON
        | (?<=:\ ) put\ /.*                     # an example of a command
        | (?<![\w-]) -- (?:[a-z][a-z-]*)?       # an option
        | \b KVDB_\w+                           # a variable
        | \b (?:file|s3):// [\w/]+              # a URL
    )""",
    re.VERBOSE,
)
"""Matches the parts of a help text that Markdown should show as code."""


def common_options() -> str:
    """Return the list of the options that come before or after a command."""
    return _list(list(_options(tree).values())) + "\n"


def shared_options() -> str:
    """Return the list of the options that several commands have."""
    return _list(_shared_items()) + "\n"


def commands(after: str = "", through: str = "") -> str:
    """
    Describe consecutive commands, in the order and under the headings of the help.

    The page calls this several times, so that a written note can follow its command.
    Each call begins where the previous one ended, and so no command is left out.

    @param after: the command before the first one; by default, begin with the first.
    @param through: the last command; by default, the last of all.
    """
    found = _all_commands()
    order = [words for _, words, _ in found]
    start = order.index(after) + 1 if after else 0
    end = order.index(through) + 1 if through else len(order)
    parts = []
    for index in range(start, end):
        title, words, command = found[index]
        if index == 0 or found[index - 1][0] != title:
            parts.append(f"\n## {title}\n")
        name = words.split()[0]
        if index == 0 or order[index - 1].split()[0] != name:
            parts.append(f"\n### {name}\n")
        parts.append(_command(words, command))
    return "".join(parts) + "\n"


def exit_statuses() -> str:
    """Return the table of exit statuses, from the docstrings of their constants."""
    rows = ["| status | meaning |", "| --- | --- |"]
    for assignment, following in pairwise(ast.parse(inspect.getsource(console)).body):
        match assignment, following:
            case (
                ast.AnnAssign(value=ast.Constant(int(status))),
                ast.Expr(ast.Constant(str(meaning))),
            ):
                rows.append(f"| {status} | {_markdown(meaning)} |")
    return "\n" + "\n".join(rows) + "\n\n"


@cache
def _all_commands() -> list[tuple[str, str, click.Command]]:
    """Return each command with the title of its section, and its words."""
    return [
        (title, words, command)
        for title, names in SECTIONS.items()
        for name in names.split()
        for words, command in _leaves(tree, name)
    ]


@cache
def _shared_items() -> list[str]:
    uses = Counter(
        item for _, _, one in _all_commands() for item in _options(one).values()
    )
    return sorted(item for item, count in uses.items() if count >= _SHARED_USES)


def _context(command: click.Command) -> click.Context:
    # Click caches a command's help option with the names that its first context has.
    return click.Context(command, **tree.context_settings)


def _leaves(group: click.Group, name: str) -> Iterator[tuple[str, click.Command]]:
    """Yield the command `name`, or all commands of that group, with their words."""
    _, command, _ = group.resolve_command(_context(group), [name])
    assert command is not None, name
    if isinstance(command, click.Group):
        for inner in command.commands:
            for words, leaf in _leaves(command, inner):
                yield f"{name} {words}", leaf
    elif not command.hidden:
        yield name, command


def _command(words: str, command: click.Command) -> str:
    _, *arguments = command.collect_usage_pieces(_context(command))
    usage = " ".join(filter(None, [words, *arguments]))
    paragraphs = inspect.cleandoc(command.help or "").split("\n\n")
    if aliases := [f"`{alias}`" for alias, name in ALIASES.items() if name == words]:
        paragraphs[0] += f" You can also write {' or '.join(aliases)}."
    options = _options(command)
    items = [item for item in options.values() if item not in _shared_items()]
    if shared := [f"`{name}`" for name, item in options.items() if item not in items]:
        items.append(f"{', '.join(shared)}: [see above](#shared-options).")
    text = " ".join([f"**`{usage}`**:", *map(_markdown, paragraphs)])
    return f"\n{_wrapped(text)}\n{_list(items)}"


def _options(command: click.Command) -> dict[str, str]:
    """Map the names of a command's options to their list items."""
    return {
        max(option.opts, key=len): _option(option, command)
        for option in command.params
        if isinstance(option, click.Option)
        and not option.hidden
        and (command is tree or "--json" not in option.opts)
    }


def _list(items: list[str]) -> str:
    lines = [_wrapped(f"* {item}", indent="  ") for item in items]
    return "\n" + "\n".join(lines) + "\n" if lines else ""


def _option(option: click.Option, command: click.Command) -> str:
    name = ", ".join(sorted(option.opts, key=len) + option.secondary_opts)
    if not option.is_flag:
        name += f" {_metavar(option)}"
    assert option.help, f"{command.name} {name} has no help"
    # Some options spell out their default in the notation of Click.
    sentences = [re.sub(r"\[default: (.*)\]", r"Default: \1.", option.help)]
    kind = option.type
    if isinstance(kind, click.Choice):
        sentences.append(f"One of {', '.join(f'`{one}`' for one in kind.choices)}.")
    default = (
        _COMMON_DEFAULTS.get(option.opts[0]) if command is tree else option.default
    )
    if isinstance(default, str | int | float) and default not in ("", False):
        sentences.append(f"Default: `{_plain(default)}`.")
    if option.required:
        sentences.append("Required.")
    if option.envvar:
        sentences.append(f"Variable: {option.envvar}.")
    return f"`{name}`: {_markdown(' '.join(sentences))}"


def _metavar(option: click.Option) -> str:
    if option.metavar not in (None, "TEXT"):
        return str(option.metavar)
    if isinstance(option.type, click.IntRange | click.FloatRange):
        return "N"
    return "PATH" if isinstance(option.type, FileName) else option.type.name.upper()


def _plain(value: object) -> str:
    return str(value).removesuffix(".0")


def _markdown(text: str) -> str:
    """Put a help text on one line, and mark its options and examples as code."""
    return _CODE.sub(
        lambda found: f"`{found[0]}`" if found["code"] else found[0],
        " ".join(text.split()),
    )


def _wrapped(text: str, indent: str = "") -> str:
    # A line that began with a lone dash would become an item of a list.
    lines = textwrap.fill(
        text.replace(" - ", "\0- "),
        _WIDTH,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return lines.replace("\0", " ")
