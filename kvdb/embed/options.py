"""
The options of an embedded member, validated by the same parser as the command line.

The defaults differ in one respect: ports that no option names are chosen by the system.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import NamedTuple

from twisted.python.usage import UsageError

from kvdb.embed.reports import StartError
from kvdb.embed.values import PlainOptions
from kvdb.server.config.option_sources import OptionSources
from kvdb.server.config.options import Options

_FLAGS = frozenset(str(row[0]).replace("-", "_") for row in Options.optFlags)
_KEYWORDS = _FLAGS | {str(row[0]).replace("-", "_") for row in Options.optParameters}


class EmbeddedOptions(NamedTuple):
    """
    The validated options of an embedded member.

    @ivar has_cluster: whether `cluster` or `peer_url` was given.  If not, the peer URL
        in `parsed` is a placeholder for one with a port that the system chooses.
    """

    parsed: Options
    has_cluster: bool


def parse_options(
    values: PlainOptions, environment: Mapping[str, str]
) -> EmbeddedOptions:
    """
    Validate keyword arguments, together with `environment` and a configuration file.

    @raise StartError: an option is unknown or invalid.
    """
    arguments = list(_arguments(values))
    options = Options(environment)
    try:
        sources = OptionSources(options, arguments, environment)
        if not sources.of("port") and not sources.of("listen-client-urls"):
            arguments.append("--port=0")
        has_cluster = bool(sources.of("cluster") or sources.of("peer-url"))
        if not has_cluster:
            if sources.of("join"):
                raise UsageError("--join: requires --cluster")
            merged = dict(one.partition("=")[::2] for one in sources.merged_arguments())
            scheme = "https" if sources.of("peer-cert-file") else "http"
            member_id = merged["--id"] if merged["--id"].isdigit() else "1"
            arguments.append(f"--cluster={member_id}={scheme}://127.0.0.1:1")
        options.parseOptions(arguments)
        if options["rejoin"]:
            # Its start may wait for the cluster, and it needs a service manager.
            raise UsageError("--rejoin: not supported in an embedded member")
        if options["join"] and options["peer-url"] and not sources.of("id"):
            # The start returns the member's addresses, so it cannot wait for an id.
            raise UsageError("--join: requires --id in an embedded member")
    except UsageError as error:
        raise StartError(with_keywords(str(error))) from None
    return EmbeddedOptions(options, has_cluster)


def with_keywords(message: str) -> str:
    """Rewrite the options in `message` as keywords: `--data-dir` becomes `data_dir`."""

    def rewrite(found: re.Match[str]) -> str:
        keyword = found[1].replace("-", "_")
        return keyword if keyword in _KEYWORDS else found[0]

    return re.sub(r"(?<!\S)--([a-z][a-z-]*)", rewrite, message)


def _arguments(values: PlainOptions) -> Iterator[str]:
    # `id` comes first, so that an invalid id is reported before its consequences.
    for keyword, value in sorted(values.items(), key=lambda item: item[0] != "id"):
        option = "--" + keyword.replace("_", "-")
        if keyword not in _KEYWORDS:
            close = get_close_matches(keyword, _KEYWORDS, 1)
            hint = "".join(f"; the nearest is {one}" for one in close)
            raise StartError(f"{keyword}: unknown option{hint}")
        if keyword in _FLAGS:
            if not isinstance(value, bool):
                raise StartError(f"{keyword}: must be True or False")
            if value:
                yield option
        elif isinstance(value, bool):
            raise StartError(f"{keyword}: requires a value, not {value}")
        else:
            yield f"{option}={value}"
