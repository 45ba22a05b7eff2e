"""
The client's logger, `kvdb.client`, in Python's `logging`.

Rule: a message may name endpoints and lease ids, but never a key, a value, a lock's
name or a credential.  Messages therefore do not quote what a member or proxy has sent.
"""

from __future__ import annotations

import logging
from typing import Final

logger: Final = logging.getLogger("kvdb.client")

# Without a handler, Python would print warnings to the standard error of programs that
# have not configured logging, such as kvdbctl.
logger.addHandler(logging.NullHandler())
