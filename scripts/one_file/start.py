"""
The `__main__` of the one-file `kvdbctl`.  Old Pythons must be able to parse it.

Rule: only this archive and the standard library are imported from, whatever else is
installed.  The environment is not changed, because `kvdbctl run` passes it on.
"""

import fcntl
import os
import sys
import zipimport

if sys.version_info < (3, 11):  # noqa: UP036
    sys.exit("kvdbctl: requires Python 3.11 or later, not " + sys.version.split()[0])


class Importer(zipimport.zipimporter):
    """Loads each module once, where its base class also does to find the name."""

    def get_filename(self, fullname: str) -> str:
        ending = "/__init__.py" if self.is_package(fullname) else ".py"
        return self.archive + "/" + fullname.replace(".", "/") + ending


def isolate() -> None:
    """Restrict imports to the archive as it is now, and to the standard library."""
    archive = os.path.abspath(os.path.dirname(__file__))
    # Modules are read at their first use, when an upgrade may have replaced the file.
    # The descriptor must not take the place of a closed standard stream.
    with open(archive, "rb") as file:
        route = "/proc/self/fd/" + str(fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, 3))
    library = os.path.dirname(os.__file__)
    extensions = [one for one in sys.path if os.path.basename(one) == "lib-dynload"]
    sys.path[:] = [route if os.path.isfile(route) else archive, library, *extensions]
    sys.path_hooks.insert(0, Importer)
    sys.path_importer_cache.pop(archive, None)
    # The .pth files of installed packages may have imported some, such as `zope`.
    for name in list(sys.modules):
        if name.partition(".")[0] not in sys.stdlib_module_names and name != __name__:
            del sys.modules[name]


if __name__ == "__main__":
    isolate()
    from kvdb.cli.entry import main

    main()
