"""
The installed entry point of `kvdb`.

Importing the server takes a second, and opening its data can take longer.  Until the
reactor runs, SIGINT and SIGTERM terminate the process without a traceback; the data is
safe at any time.
"""

from __future__ import annotations

import os
import signal
import sys
from io import TextIOWrapper
from typing import Final, NoReturn

from kvdb.server.termination import survive_reloads, terminate

_ONLY_PRINTING: Final = frozenset({"h", "help", "version"})
"""The options, without their dashes, that print a text instead of starting a member."""


def main() -> NoReturn:
    """
    Run the command `kvdb`, or `kvdb etcd` if the program was invoked through a link
    named `etcd`.  The signal handlers are set before the slow import of the server.
    """
    for number in (signal.SIGINT, signal.SIGTERM):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, terminate)
    survive_reloads()
    only_prints = any(word.lstrip("-") in _ONLY_PRINTING for word in sys.argv[1:])
    if only_prints and isinstance(sys.stdout, TextIOWrapper):
        # Otherwise a closed pipe would be noticed only while Python exits, which
        # prints the exception and cannot be handled.
        sys.stdout.reconfigure(line_buffering=True)
    try:
        _run(os.path.basename(sys.argv[0]), sys.argv[1:])
    except BrokenPipeError:
        # The reader of the help or the version has left, as `head` does.
        terminate(signal.SIGPIPE, None)
    sys.exit()


def _run(program: str, arguments: list[str]) -> None:
    is_named_etcd = program == "etcd"
    if is_named_etcd or arguments[:1] == ["etcd"]:
        from kvdb.server.etcd_command.main import run as run_as_etcd

        run_as_etcd(arguments if is_named_etcd else arguments[1:])
    else:
        from kvdb.server.foreground import run

        run(arguments)
