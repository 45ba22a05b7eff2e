"""
The `__main__` of the one-file `kvdbctl`.  Python 3.6 must be able to parse it.

Rule: only this archive and the standard library are imported from, whatever else is
installed.  The environment is not changed, because `kvdbctl run` passes it on.
"""

import json
import marshal
import os
import sys
import zlib
from importlib.machinery import ModuleSpec
from importlib.util import MAGIC_NUMBER
from types import ModuleType

if sys.version_info < (3, 11):  # noqa: UP036
    sys.exit("kvdbctl: requires Python 3.11 or later, not " + sys.version.split()[0])


ARCHIVE = os.path.abspath(os.path.dirname(__file__))
BYTECODE_HEADER_BYTES = 16


class Importer:
    """
    Imports from a copy of the archive in memory.  Python's own importer would read a
    module from the file at its first use, when an upgrade may have overwritten it.
    """

    def __init__(self) -> None:
        self._places = json.loads(__loader__.get_data("index.json"))
        with open(ARCHIVE, "rb") as file:
            self._archive = file.read()

    def for_path(self, path: str) -> "Importer":
        """Return this importer for the paths in the archive, as a path hook."""
        if not f"{path}/".startswith(f"{ARCHIVE}/"):
            raise ImportError(path)
        return self

    def find_spec(self, name: str, target: object = None) -> "ModuleSpec | None":
        stem = name.replace(".", "/")
        is_package = f"{stem}/__init__.py" in self._places
        entry = f"{stem}/__init__.py" if is_package else f"{stem}.py"
        if entry not in self._places:
            return None
        spec = ModuleSpec(name, self, origin=f"{ARCHIVE}/{entry}", loader_state=entry)
        spec.has_location = True
        spec.submodule_search_locations = [f"{ARCHIVE}/{stem}"] if is_package else None
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        return None  # Python creates it

    def exec_module(self, module: ModuleType) -> None:
        entry = module.__spec__.loader_state
        bytecode = self._read(f"{entry}c")
        if bytecode.startswith(MAGIC_NUMBER):
            code = marshal.loads(bytecode[BYTECODE_HEADER_BYTES:])
        else:
            code = compile(self._read(entry), entry, "exec", dont_inherit=True)
        exec(code, vars(module))

    def _read(self, entry: str) -> bytes:
        start, end = self._places[entry]
        return zlib.decompress(self._archive[start:end], -zlib.MAX_WBITS)


def isolate() -> None:
    """Restrict imports to the archive as it is now, and to the standard library."""
    extensions = [one for one in sys.path if os.path.basename(one) == "lib-dynload"]
    sys.path[:] = [ARCHIVE, os.path.dirname(os.__file__), *extensions]
    sys.path_hooks.insert(0, Importer().for_path)
    sys.path_importer_cache.pop(ARCHIVE, None)
    # The .pth files of installed packages may have imported some, such as `zope`.
    for name in list(sys.modules):
        if name.partition(".")[0] not in sys.stdlib_module_names and name != __name__:
            del sys.modules[name]


if __name__ == "__main__":
    isolate()
    from kvdb.tools.cli.entry import main

    main()
