"""
The client and the output functions of a cluster command.

Rules:

* results go to standard output, everything else to standard error;
* progress bars and live figures are shown only on a terminal;
* control characters are escaped on a terminal; to a file or a pipe, bytes are written
  unchanged;
* text from a server is always printed on one line.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple, TextIO, TypeVar

import click

from kvdb.common.escaping import escaped, json_escape, printable
from kvdb.tools.cli.runtime.console import note, table
from kvdb.tools.transfer.caller import Readable

if TYPE_CHECKING:
    from rich.console import Console

    from kvdb.client.client import Client
    from kvdb.tools.cli.runtime.processes import StartProcess

T = TypeVar("T")


class NotWritten(Exception):
    """Standard output cannot be written; the text says why."""

    def __init__(self, error: OSError) -> None:
        why = error.strerror or str(error)
        super().__init__(f"the output cannot be written: {why}")


class Session(NamedTuple):
    """
    What a command's job works with: the client, the standard streams and the output
    format.

    @ivar output: standard output.
    @ivar input: standard input.
    @ivar errors: standard error.
    @ivar as_json: whether results are printed as JSON.
    @ivar on_terminal: whether `output` is a terminal.
    @ivar start: starts a process; None if the caller has none to offer.
    @ivar width: the terminal's width in characters; None if `output` is not a terminal.
    @ivar in_colour: whether `output` is a terminal that shows colours.
    @ivar in_shell: whether the command is a line of `kvdbctl shell`.
    """

    reactor: Any
    client: Client
    input: Readable
    output: BinaryIO
    errors: TextIO
    as_json: bool
    on_terminal: bool
    start: StartProcess | None = None
    width: int | None = None
    in_colour: bool = False
    in_shell: bool = False

    @property
    def console(self) -> Console:
        """A console for progress bars and live figures."""
        from rich.console import Console

        return Console(file=self.errors, highlight=False)

    async def gather(self, works: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
        """Run coroutines at the same time, and return their results."""
        from kvdb.client.settings import Clock
        from kvdb.tools.cli.runtime import blocking

        if isinstance(self.reactor, Clock):
            return blocking.gather(works)
        from twisted.internet.defer import Deferred, gatherResults

        return await gatherResults(map(Deferred.fromCoroutine, works))

    async def sleep(self, seconds: float) -> None:
        """
        Wait for `seconds`.  This needs a reactor, so a `ShortJob` must not call it.
        """
        from twisted.internet.task import deferLater

        await deferLater(self.reactor, seconds)

    def write(self, data: bytes) -> None:
        """
        Write bytes unchanged.

        @raise BrokenPipeError: the reader has closed the pipe.
        @raise NotWritten: the output cannot be written.
        """
        try:
            self.output.write(data)
            self.output.flush()
        except BrokenPipeError:
            raise  # the reader has closed the pipe
        except OSError as error:
            raise NotWritten(error) from None

    def line(self, text: str, colour: str | None = None) -> None:
        """
        Print a line of the result.

        @param colour: a name that `click.style` knows.
        """
        if self.on_terminal:
            text = printable(text)
        if self.in_colour and colour is not None:
            text = click.style(text, fg=colour)
        self.write(text.encode("utf-8", "surrogateescape") + b"\n")

    def table(
        self,
        heads: Sequence[str],
        rows: Iterable[Sequence[object]],
        right: Sequence[str] = (),
        spare: Sequence[str] = (),
    ) -> None:
        """
        Print a table that fits in the terminal; see
        `kvdb.tools.cli.runtime.console.table`.
        """
        for line in table(heads, rows, right, spare, self.width):
            self.line(line)

    def json(self, value: Any) -> None:
        """Print a result as one line of JSON."""
        text = json.dumps(value, ensure_ascii=False)
        if self.on_terminal:
            text = printable(text, json_escape)
        # Lone surrogates are written as JSON escapes.
        self.write(text.encode("utf-8", "backslashreplace") + b"\n")

    def result(self, value: Any, text: str) -> None:
        """Print a result of one line: `value` with --json, otherwise `text`."""
        if self.as_json:
            self.json(value)
        else:
            self.line(text)

    def note(self, text: str, **more: object) -> None:
        """
        Print a line to standard error.

        @param more: further fields for `--json`.
        """
        note(self.errors, text, self.as_json, **more)

    def shown(self, data: bytes) -> bytes:
        """`data` for output in a line: escaped on a terminal, otherwise unchanged."""
        return escaped(data).encode() if self.on_terminal else data


Job = Callable[[Session], Coroutine[Any, Any, int | None]]
"""
The type of a command's work: a coroutine function that takes a `Session` and returns
the exit status, or None for success.
"""


class ShortJob:
    """
    A job that waits for nothing but whole responses, and leaves nothing to clean up
    after a signal.  It can run without a reactor: see
    `kvdb.tools.cli.runtime.blocking`.
    """

    def __init__(self, job: Job) -> None:
        self.job = job

    def __call__(self, session: Session) -> Coroutine[Any, Any, int | None]:
        return self.job(session)


Work = Callable[..., Coroutine[Any, Any, int | None]]
"""
The type of a coroutine function that takes a `Session` and then its command's
parameters, and returns the exit status or None.
"""


def reactor_job(work: Work) -> Callable[..., Job]:
    """
    Turn the coroutine function `work` into a Click callback that returns it as a `Job`,
    to be run in a reactor.
    """
    return wraps(work)(lambda **given: partial(work, **given))


def short_job(work: Work) -> Callable[..., Job]:
    """
    Turn the coroutine function `work` into a Click callback that returns it as a
    `ShortJob`, which can run without a reactor.
    """
    return wraps(work)(lambda **given: ShortJob(partial(work, **given)))
