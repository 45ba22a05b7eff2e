"""
`kvdb`: a member in the foreground, like `twistd -n --pidfile= kvdb`.

Rules: twistd's runner starts the plugin's service, so that there is one way to start a
member.  The runner does not search for plugins, because twistd would write a cache,
which fails with a message unless the user can write to the installation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from twisted.python.reflect import namedAny
from twisted.scripts import twistd

PLUGIN: Final = "twisted.plugins.kvdb_plugin.kvdb"


class Foreground(twistd.ServerOptions):  # type: ignore[name-defined, misc]
    """The options of twistd, with kvdb as the only plugin."""

    @property
    def subCommands(self) -> Iterator[tuple[str, None, Any, str]]:
        """Yield kvdb's plugin as the only subcommand, without searching for plugins."""
        plugin = namedAny(PLUGIN)
        self.loadedPlugins = {plugin.tapname: plugin}
        yield plugin.tapname, None, plugin.options, plugin.description

    def getSynopsis(self) -> str:
        """
        Return the text that precedes the command's name in the output of `--help`.
        """
        return "Usage:"


def run(arguments: Sequence[str]) -> None:
    """
    Run a member in the foreground until it is stopped.

    @param arguments: the options of the plugin.
    @raise SystemExit: an option is invalid, or only help was asked for.
    """
    options = Foreground()
    options.parseOptions(["--nodaemon", "--pidfile=", "kvdb", *arguments])
    twistd.runApp(options)
