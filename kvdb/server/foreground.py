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
    """The options of twistd, with `plugin` as the only plugin."""

    def __init__(self, plugin: Any = None) -> None:
        self._plugin = plugin
        super().__init__()

    @property
    def subCommands(self) -> Iterator[tuple[str, None, Any, str]]:
        """Yield kvdb's plugin as the only subcommand, without searching for plugins."""
        plugin = self._plugin or namedAny(PLUGIN)
        self.loadedPlugins = {plugin.tapname: plugin}
        yield plugin.tapname, None, plugin.options, plugin.description

    def getSynopsis(self) -> str:
        """
        Return the text that precedes the command's name in the output of `--help`.
        """
        return "Usage:"


def run(
    arguments: Sequence[str], plugin: Any = None, logfile: str | None = None
) -> None:
    """
    Run a member in the foreground until it is stopped.

    @param arguments: the options of the plugin.
    @param plugin: an `IServiceMaker` to use instead of kvdb's own plugin.
    @param logfile: where to write the log instead of standard output.
    @raise SystemExit: an option is invalid, or only help was asked for.
    """
    options = Foreground(plugin)
    log = [] if logfile is None else [f"--logfile={logfile}"]
    options.parseOptions(["--nodaemon", "--pidfile=", *log, "kvdb", *arguments])
    twistd.runApp(options)
