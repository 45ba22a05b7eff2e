"""
`kvdb.client.model`, imported at the first use of a name: calls for single keys decode
nothing, and its classes would add half to what `kvdbctl put` costs.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvdb.client.model import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)
        found = getattr(import_module("kvdb.client.model"), name)
        return globals().setdefault(name, found)
