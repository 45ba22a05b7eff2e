"""kvdb: a key-value store replicated by Raft, on Twisted."""

from typing import TYPE_CHECKING

from kvdb.common.version import __version__
from kvdb.former_names import find_former_modules

__all__ = ["__version__"]

find_former_modules()

if TYPE_CHECKING:
    from kvdb import embed as embed
else:

    def __getattr__(name: str) -> object:
        """Import `kvdb.embed` on first use."""
        if name == "embed":
            from importlib import import_module

            try:
                return import_module("kvdb.embed")
            except ModuleNotFoundError as error:
                # Only the client is installed, and `hasattr` must still work.
                raise AttributeError(str(error)) from None
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
