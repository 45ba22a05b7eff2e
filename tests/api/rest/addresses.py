"""An example of a path for each endpoint of the HTTP API."""

from __future__ import annotations

import re

from kvdb.api.rest.endpoints import Endpoint

EXAMPLES = {"KEY": "a/b", "ID": "9", "FILE": "app.js", "CALL": "kv/range"}


def address(row: Endpoint) -> str:
    """A path that matches the row."""
    return re.sub("KEY|ID|FILE|CALL", lambda name: EXAMPLES[name[0]], row.path)
