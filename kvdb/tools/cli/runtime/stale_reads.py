"""
The option `--stale` of the commands that read, with which they work without a majority.

Rules:

* A command never falls back to a stale read by itself, because a script would not
  notice.  Its error names the option instead.
* A stale result is marked on standard error, so that standard output keeps its format.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import click

from kvdb.client.errors import CHECK_MAJORITY, Unavailable
from kvdb.tools.cli.runtime.session import Session

stale_option: Final = click.option(
    "--stale",
    is_flag=True,
    help="Read one member's data, which needs no majority and may be out of date.",
)


@contextmanager
def stale_reads(session: Session, stale: bool) -> Iterator[None]:
    """
    Mark the reads in the block as possibly stale if `stale` is true.  Otherwise, name
    `--stale` in the error of a read that fails for lack of a majority.
    """
    if stale:
        # The mark comes first, because "key not found" can be out of date too.
        session.note("possibly stale: reading one member's own data", stale=True)
    try:
        yield
    except Unavailable as error:
        if error.hint == CHECK_MAJORITY and stale:
            error.hint = "Check that one of these members is running and reachable."
        elif error.hint == CHECK_MAJORITY:
            error.hint += (
                " With --stale, one member is enough, but its data may be out of date."
            )
        raise
