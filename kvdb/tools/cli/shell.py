"""
`shell`: reads commands, on a terminal with history and completion.

Each line is run by a process of its own, which is forked from this one: the client is
imported only once, and yet each command has its own reactor, signals and exit status,
as if it had been typed after `kvdbctl`.

Rules:

* Ctrl-C ends the command that runs, or discards the line that is being typed;
* the history is readable only for its user, since lines can contain values;
* without a terminal, the lines are a script: it stops at a command that fails, and its
  commands get no standard input.
"""

from __future__ import annotations

import glob
import io
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn, cast

import click
from click.shell_completion import ShellComplete

from kvdb.tools.cli.runtime.console import DONE, INTERRUPTED, NAME, USAGE, note
from kvdb.tools.cli.runtime.options import Command, typed_options
from kvdb.tools.cli.runtime.script_input import withhold_input
from kvdb.tools.cli.runtime.signals import restore_handlers
from kvdb.tools.cli.shell_syntax import (
    InvalidCommand,
    ReadLine,
    UnreadableScript,
    read_command,
    script_reader,
)

PROMPT: Final = "kvdb> "
CONTINUATION_PROMPT: Final = "> "

MAX_HISTORY: Final = 1000
"""The maximum number of lines in the history of `kvdbctl shell`."""

PRELOADED: Final = (
    "kvdb.tools.cli.runtime.command_client",
    "kvdb.tools.cli.runtime.reactor_run",
    "kvdb.client.network.on_reactor",
)
"""
Modules that the shell imports before it forks, so that no command imports them again.
"""

ENDS: Final = frozenset({"exit", "quit"})


@click.command(
    "shell",
    cls=Command,
    epilog="Lines omit the word kvdbctl, and are quoted as in a POSIX shell, but a"
    " quote must end on its line.  A backslash continues a line.  After a "
    "command, # begins a comment only if a space follows it.  The commands "
    "of a script get no standard input.  On a terminal, the history is kept"
    " in ~/.local/state/kvdbctl/history.",
)
@click.option(
    "--exit-on-error/--no-exit-on-error",
    default=None,
    help="Stop at the first command that fails, or go on.  By default, the shell stops"
    " unless its input is a terminal.",
)
@click.pass_context
def shell(context: click.Context, exit_on_error: bool | None) -> int:
    """
    Read commands, one per line, until "exit" or the end of the input.

    Its common options apply to all commands, and its exit status is that of the last
    one.
    """
    for module in PRELOADED:
        import_module(module)
    # Each command reads the variables itself, so that its own --profile can beat them.
    given = [
        f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}")
        for name, value in typed_options(context).items()
    ]
    if exit_on_error is None:
        exit_on_error = not sys.stdin.isatty()
    on_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    root = context.find_root().command
    main = context.obj.main
    if on_terminal:
        with _history(root):
            return _run_all(main, given, _typed_line, on_terminal, exit_on_error)
    script = script_reader(cast(io.BufferedReader, sys.stdin.buffer))
    return _run_all(main, given, script, on_terminal, exit_on_error)


def _run_all(
    main: Callable[[], object],
    given: Sequence[str],
    read_line: ReadLine,
    on_terminal: bool,
    exit_on_error: bool,
) -> int:
    """Run each command with the options `given`, and return the last exit status."""
    status, lines = DONE, 0

    def read_counted(is_continued: bool) -> str | None:
        nonlocal lines
        line = read_line(is_continued)
        lines += line is not None
        return line

    while status == DONE or not exit_on_error:
        try:
            words = read_command(read_counted)
        except InvalidCommand as error:
            # The message does not repeat the line, which may have a secret.
            note(sys.stderr, str(error) if on_terminal else f"line {lines}: {error}")
            status = USAGE
            continue
        except UnreadableScript as error:
            note(sys.stderr, str(error))
            return USAGE
        except KeyboardInterrupt:
            if not on_terminal:
                raise
            click.echo()
            continue
        if words is None:
            return status
        if words[:1] == [NAME]:  # as errors and the documentation show it
            del words[0]
        if not words:
            continue
        if words[0] in ENDS:
            return status
        status = _run(main, [*given, *words], on_terminal)
        if status == INTERRUPTED and not on_terminal:
            break
    return status


def _run(main: Callable[[], object], words: Sequence[str], on_terminal: bool) -> int:
    """Run a command in another process, and return its exit status."""
    sys.stdout.flush()
    # Ctrl-C is for the command alone.
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        process = os.fork()
        if process == 0:
            _become(main, words, on_terminal)
        _, ended = os.waitpid(process, 0)
    finally:
        restore_handlers({signal.SIGINT: before})
    status = os.waitstatus_to_exitcode(ended)
    return status if status >= 0 else 128 - status


def _become(
    main: Callable[[], object], words: Sequence[str], on_terminal: bool
) -> NoReturn:
    """
    Run `kvdbctl` with the arguments `words` in this forked process, and then exit.
    """
    status: Any = USAGE
    try:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if not on_terminal:
            withhold_input()
        sys.argv = [NAME, *words]
        main()
    except SystemExit as error:
        status = error.code
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(status if isinstance(status, int) else DONE)


def _typed_line(is_continued: bool) -> str | None:
    """Read a line from the terminal; None after Ctrl-D."""
    try:
        return input(CONTINUATION_PROMPT if is_continued else PROMPT)
    except EOFError:
        click.echo()
        return None


@contextmanager
def _history(root: click.Command) -> Iterator[None]:
    """
    Enable line editing and completion for `input` during the block, and save the
    history of lines for the next shell.
    """
    try:
        import readline
    except ImportError:  # Python was built without it
        yield
        return
    path = history_path()
    readline.set_history_length(MAX_HISTORY)
    readline.set_completer_delims(" ")
    readline.set_completer(Completer(root).complete)
    readline.parse_and_bind("tab: complete")
    with suppress(OSError):
        readline.read_history_file(path)
    try:
        yield
    finally:
        with suppress(OSError):
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.touch(mode=0o600)
            readline.write_history_file(path)


def history_path() -> Path:
    """The path of the shell's history file, by the XDG Base Directory Specification."""
    try:
        state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    except RuntimeError:  # the user has no home, and so keeps no history
        state = os.devnull
    return Path(state, NAME, "history")


class Completer:
    """Completes a line in `kvdbctl shell`, using Click's shell completion."""

    def __init__(self, root: click.Command) -> None:
        self._root = root
        self._found: list[str] = []

    def complete(self, text: str, number: int) -> str | None:
        """The completion `number` of the last word; None after the last one."""
        import readline

        if number == 0:
            self._found = self.find(readline.get_line_buffer(), text)
        return self._found[number] if number < len(self._found) else None

    def find(self, line: str, text: str) -> list[str]:
        """All completions of `text`, the last word of `line`."""
        try:
            words = shlex.split(line.removesuffix(text))
        except ValueError:
            return []
        found: list[str] = []
        complete = ShellComplete(self._root, {}, NAME, "")
        for item in complete.get_completions(words, text):
            if item.type == "file":
                found += sorted(glob.glob(glob.escape(text) + "*"))
            else:
                found.append(f"{item.value} ")
        return found
