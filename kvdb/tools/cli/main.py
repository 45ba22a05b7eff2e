"""
Runs one `kvdbctl` command, and returns its exit status.

Rules: for cluster commands, only this module uses the streams, signals and reactor of
the process; `shell` starts it again for each line.  An error is one line on standard
error: what is wrong, at which endpoint, and what to do; with `--json`, an object with
these parts.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple, NoReturn, TextIO

import click

from kvdb.client import errors
from kvdb.common.escaping import shell_word
from kvdb.common.manual import manual_page
from kvdb.tools.cli.commands import tree
from kvdb.tools.cli.runtime.console import (
    CONFLICT,
    DONE,
    FAILED,
    INTERRUPTED,
    NAME,
    NOT_ALLOWED,
    NOT_WRITTEN,
    PIPE_CLOSED,
    REFUSED,
    UNAVAILABLE,
    UNEXPECTED,
    UNKNOWN,
    USAGE,
    error_json,
    note,
)
from kvdb.tools.cli.runtime.options import Invocation, is_json, make_client
from kvdb.tools.cli.runtime.session import Job, NotWritten, Session, ShortJob
from kvdb.tools.cli.runtime.signals import handle_signals, status_of
from kvdb.tools.cli.runtime.usage import usage_text, without_values
from kvdb.tools.transfer.caller import Readable

if TYPE_CHECKING:
    from kvdb.client.client import Client
    from kvdb.tools.cli.runtime.processes import StartProcess

STATUSES: Final[Sequence[tuple[type[errors.ClientError], int]]] = (
    (errors.NotFound, FAILED),
    (errors.LeaseLost, FAILED),
    (errors.Conflict, CONFLICT),
    (errors.Unauthorized, NOT_ALLOWED),
    (errors.Forbidden, NOT_ALLOWED),
    (errors.Unavailable, UNAVAILABLE),
    (errors.OutcomeUnknown, UNKNOWN),
    (errors.UnexpectedResponse, UNEXPECTED),
    (errors.ClientError, REFUSED),
)

MakeClient = Callable[[dict[str, Any], Any], "Client"]


class StandardStreams(NamedTuple):
    """
    The standard streams of a command.

    @ivar width, in_colour, in_shell: see `Session`.
    """

    input: Readable
    output: BinaryIO
    errors: TextIO
    on_terminal: bool
    width: int | None = None
    in_colour: bool = False
    in_shell: bool = False

    def fail(self, status: int, text: str, as_json: bool) -> int:
        """Print an error as one line, and return the exit status."""
        text = " ".join(text.split())
        if as_json:
            self.show(error_json(text, status))
        else:
            note(self.errors, text)
        return status

    def show(self, text: str) -> None:
        """Write a line to standard error."""
        try:
            self.errors.write(text + "\n")
            self.errors.flush()
        except OSError:
            pass  # there is nowhere else to report it


class ParsedCommand(NamedTuple):
    """A parsed command line: the job to run, and the common options that were given."""

    job: Job
    kept: Invocation


def read(arguments: Sequence[str], streams: StandardStreams) -> ParsedCommand | int:
    """
    Parse the arguments and invoke the Click command.  Return the job that remains to be
    run, or the exit status if the command has already finished.
    """
    kept = Invocation(lambda: main(in_shell=True), arguments)
    output = sys.stdout

    def fail(status: int, text: str) -> int:
        # An option after the error was not parsed.
        return streams.fail(status, text, is_json(kept) or "--json" in arguments)

    try:
        result = tree.main(
            list(arguments), prog_name=NAME, standalone_mode=False, obj=kept
        )
    except click.exceptions.NoArgsIsHelpError as error:
        streams.show(error.format_message())
        return USAGE
    except click.ClickException as error:
        return fail(USAGE, usage_text(error, arguments))
    except ModuleNotFoundError as error:
        return fail(USAGE, _missing(error))
    except click.Abort:
        return INTERRUPTED
    except BrokenPipeError:
        return PIPE_CLOSED
    except OSError as error:  # help, for example, cannot be written
        return fail(NOT_WRITTEN, str(NotWritten(error)))
    except SystemExit as error:
        # Shell completion is done; or the output pipe is closed, which Click shows only
        # by replacing the stream.
        if sys.stdout is not output:
            return PIPE_CLOSED
        return error.code if isinstance(error.code, int) else DONE
    if callable(result):
        return ParsedCommand(result, kept)
    return result if isinstance(result, int) else DONE


def _missing(error: ModuleNotFoundError) -> str:
    """Explain a module that the one-file `kvdbctl`, or a broken installation, lacks."""
    if error.name and error.name.partition(".")[0] in sys.stdlib_module_names:
        return f"this needs a Python that has the module {error.name}"
    return (
        f"this needs the full installation of kvdb ({error.name} is missing): see"
        f" {manual_page('guides/install.md')}"
    )


async def perform(
    asked: ParsedCommand,
    reactor: Any,
    streams: StandardStreams,
    make: MakeClient,
    start: StartProcess | None = None,
) -> int:
    """
    Create the client, run a parsed command's job with it, and return the exit status.
    """
    as_json, arguments = is_json(asked.kept), asked.kept.arguments
    try:
        client = make(asked.kept, reactor)
    except click.UsageError as error:
        return streams.fail(USAGE, usage_text(error, arguments), as_json)
    except ModuleNotFoundError as error:
        return streams.fail(USAGE, _missing(error), as_json)
    session = Session(
        reactor,
        client,
        streams.input,
        streams.output,
        streams.errors,
        as_json,
        streams.on_terminal,
        start,
        streams.width,
        streams.in_colour,
        streams.in_shell,
    )
    try:
        return await asked.job(session) or DONE
    except errors.ClientError as error:
        status = next(status for kind, status in STATUSES if isinstance(error, kind))
        return _refused(streams, status, error, asked.kept)
    except click.ClickException as error:
        text = without_values(error.format_message(), arguments)
        return streams.fail(USAGE, text, as_json)
    except ValueError as error:
        return streams.fail(USAGE, without_values(str(error), arguments), as_json)
    except ModuleNotFoundError as error:
        return streams.fail(USAGE, _missing(error), as_json)
    except NotWritten as error:
        return streams.fail(NOT_WRITTEN, str(error), as_json)
    except BrokenPipeError:
        return PIPE_CLOSED
    finally:
        await client.close()


def _refused(
    streams: StandardStreams,
    status: int,
    error: errors.ClientError,
    kept: dict[str, Any],
) -> int:
    """Print an error of the client, and return the exit status."""
    hint = hint_of(error) or ""
    if isinstance(error, (errors.Unavailable, errors.Unauthorized)):
        from kvdb.tools.cli.runtime.advice import advice

        hint = advice(error, hint, kept, os.environ.get)
    if not is_json(kept):
        return streams.fail(status, line_of(error, hint), as_json=False)
    key = error.idempotency_key if isinstance(error, errors.OutcomeUnknown) else None
    text = error_json(
        str(error),
        status,
        endpoint=error.endpoint or "",
        hint=hint,
        reason=error.reason,
        idempotency_key=key or "",
    )
    streams.show(text)
    return status


def line_of(error: errors.ClientError, hint: str | None = None) -> str:
    """
    An error as one line: what is wrong, at which endpoint, and what to do.

    @param hint: what to do; by default, the general advice for the error.
    """
    text = str(error)
    if error.endpoint and not any(url in text for url in error.endpoint.split(",")):
        text += f" ({error.endpoint})"
    if isinstance(error, errors.OutcomeUnknown) and error.idempotency_key:
        text += f" [--idempotency-key {shell_word(error.idempotency_key)}]"
    hint = hint or hint_of(error)
    return f"{text.rstrip('.')}. {hint}" if hint else text


def hint_of(error: errors.ClientError) -> str | None:
    """Return the advice to print with `error`, in terms of `kvdbctl`'s options."""
    if isinstance(error, errors.NotTrusted) and error.hint not in ("", errors.CHECK_CA):
        return error.hint  # no option helps, for example with an expired certificate
    return _HINTS.get(type(error), error.hint)


_HINTS: Final[dict[type[errors.ClientError], str]] = {
    errors.NotTrusted: "Set --cacert to the CA that signed the certificate, and use a"
    " host name from the certificate in --endpoints.",
    errors.Unauthorized: "Set --user and KVDB_PASSWORD, or KVDB_TOKEN.",
}
"""
Advice by error class that names `kvdbctl`'s options, and replaces the hint of the
library or server.
"""


def main(in_shell: bool = False) -> NoReturn:
    """Run `kvdbctl` in this process."""
    _open_what_is_closed()
    on_terminal = sys.stdout.isatty()
    streams = StandardStreams(
        sys.stdin.buffer,
        sys.stdout.buffer,
        sys.stderr,
        on_terminal,
        _terminal_width() if on_terminal else None,
        # See https://no-color.org.
        on_terminal
        and not os.environ.get("NO_COLOR")
        and os.environ.get("TERM") != "dumb",
        in_shell,
    )
    status = _main(sys.argv[1:], streams)
    # Other write errors were reported when they occurred.
    if isinstance(_flush(sys.stdout), BrokenPipeError):
        status = PIPE_CLOSED
    _flush(sys.stderr)
    gc.freeze()  # or the interpreter searches all modules for garbage before it ends
    sys.exit(status)


def _terminal_width() -> int:
    import shutil

    return shutil.get_terminal_size().columns


def _flush(stream: TextIO) -> OSError | None:
    """
    Flush a stream, and return the error if it fails.

    The stream is then redirected to /dev/null.  Otherwise the interpreter would print
    the error again at exit, and change the exit status.
    """
    try:
        stream.flush()
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        return error
    return None


def _open_what_is_closed() -> None:
    """Replace closed standard streams by ones that fail when used, so that no socket
    gets their file descriptors."""
    for name, mode, flags in (
        ("stdin", "r", os.O_WRONLY),
        ("stdout", "w", os.O_RDONLY),
        ("stderr", "w", os.O_WRONLY),
    ):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.open(os.devnull, flags), mode))


def _main(arguments: Sequence[str], streams: StandardStreams) -> int:
    try:
        asked = read(arguments, streams)
        if isinstance(asked, int):
            return asked
        if isinstance(asked.job, ShortJob):
            return _run_blocking(asked, streams)
        return _run_in_reactor(asked, streams)
    except KeyboardInterrupt:
        return INTERRUPTED


def _make_client(kept: dict[str, Any], reactor: Any) -> Client:
    return make_client(kept, reactor, os.environ.get)


def _run_blocking(asked: ParsedCommand, streams: StandardStreams) -> int:
    from kvdb.client.network.blocking import run
    from kvdb.client.settings import Clock

    handle_signals(lambda number, _: os._exit(status_of(number)))
    return run(perform(asked, Clock(), streams, _make_client))


def _run_in_reactor(asked: ParsedCommand, streams: StandardStreams) -> int:
    from twisted.internet import reactor  # commands get it from here

    from kvdb.tools.cli.runtime.reactor_run import Input, Run

    given = Input(streams.input)
    streams = streams._replace(input=given)
    running = Run(reactor, given)
    return running.run(
        lambda: perform(asked, reactor, streams, _make_client, running.start)
    )
