"""
Detects background work that would endanger the forks of uWSGI.

By default, uWSGI forks without holding the GIL.  If another thread holds it at that
moment, the worker waits for it forever, before it runs any Python code.  Only uWSGI can
prevent that, so the client names the options that make it do so.
"""

from __future__ import annotations

import sys
from typing import Final

from kvdb.client.logs import logger

SAFE_OPTIONS: Final = ("py-call-uwsgi-fork-hooks", "lazy-apps")
"""The options of uWSGI of which any one makes a busy thread harmless."""


def report_unsafe_forks() -> None:
    """Log an error if uWSGI is going to fork this process without holding the GIL."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "opt") or uwsgi.worker_id():
        return
    will_fork = uwsgi.masterpid() or uwsgi.numproc > 1
    if will_fork and not any(option in uwsgi.opt for option in SAFE_OPTIONS):
        logger.error(
            "a mapping or registration was started before uWSGI forks, so workers may"
            " hang: run uWSGI with lazy-apps or py-call-uwsgi-fork-hooks"
        )
