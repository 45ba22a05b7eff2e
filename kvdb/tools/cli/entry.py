"""
The installed entry point of `kvdbctl`.

Until the command is imported, Ctrl-C terminates the process without a traceback:
there is nothing to clean up yet.
"""

from __future__ import annotations

import gc
import signal
from typing import Final, NoReturn

CLI_COLLECT_AFTER: Final = 50_000
"""
The garbage collector's threshold in `kvdbctl`: more objects than a short command
allocates, so that such a command spends no time on collections.
"""


def main() -> NoReturn:
    """Import and run `kvdbctl`."""
    gc.set_threshold(CLI_COLLECT_AFTER)
    found = signal.getsignal(signal.SIGINT)
    if found is signal.default_int_handler:  # otherwise the parent process ignores it
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from kvdb.tools.cli.main import main as run

    if found is signal.default_int_handler:
        signal.signal(signal.SIGINT, found)
    run()
