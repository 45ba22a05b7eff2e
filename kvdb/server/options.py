"""
The command line: `twistd kvdb --id N --cluster URL,URL,... --port P [--join]`.

Every option can also be set in the environment, as `KVDB_CLUSTER` for `--cluster`, and
in the file given with `--config`.  The command line takes precedence over the
environment, and that over the file.

Rules: an error is one line that names the option, the variable, or the file and line.
"""

from __future__ import annotations

import getopt
import math
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

from twisted.python import usage

from kvdb import __version__
from kvdb.api_limits import MAX_MEMBER_ID, MAX_VALUE_BYTES
from kvdb.etcd.backend import MAX_REQUEST_BYTES
from kvdb.etcd.version import VERSION, parse_version
from kvdb.http.site import MAX_CONNECTIONS, SERVER_IDLE_SECONDS
from kvdb.http.web_pages import parse_host, parse_origin
from kvdb.node.settings import NO_HISTORY, NodeSettings
from kvdb.peer.report import MAX_REPORTED_BYTES
from kvdb.saved_text import lookalike_hint, meant_path, typed_path, unquoted
from kvdb.server import listen_urls
from kvdb.server.config_file import LISTS, ConfigError, read_config
from kvdb.server.logs import FORMATS, FORMER_NAMESPACES, LEVELS
from kvdb.server.preflight import (
    MAX_CONNECTIONS_LIMIT,
    StartupError,
    all_addresses,
    check_runner,
)
from kvdb.server.settings import Settings
from kvdb.store.limits import MAX_KEY_BYTES, MAX_STORED_BYTES
from kvdb.store.peer_urls import read_url, url_problem
from kvdb.tls.settings import TLSFiles

_YES: Final = ("1", "true", "yes", "on")
_NO: Final = ("", "0", "false", "no", "off")
"""Values of flags in the environment."""

MAX_PORT: Final = 65535
MAX_MEMBER_NAME: Final = 255
"""The longest `--name`."""

MAX_SYNC_INTERVAL: Final = 10_000
"""The highest `--sync-interval`, in milliseconds."""

MAX_IDLE_SECONDS: Final = 86_400
"""The highest `--idle-timeout`."""

_PLATFORM_VARIABLE: Final = "port"
"""The option whose variable Kubernetes sets too: if a Service is named kvdb, every
container has `KVDB_PORT=tcp://10.0.0.1:12380`, as with Docker's links."""

_PLATFORM_VALUE: Final = re.compile(r"[a-z][a-z0-9+.-]*://", re.IGNORECASE)
"""How such values begin: with a URL scheme (RFC 3986, section 3.1)."""

FORMER_NAMES: Final = {"host": "listen-host"}
"""Of options that were renamed: they work wherever the present ones do."""

_TLS_FILES: Final = ("cert", "key", "trusted-ca")

_BYTES: Final = {"b": 1} | {
    letter + suffix: base**power
    for power, letter in enumerate("kmgt", 1)
    for suffix, base in (("ib", 1024), ("i", 1024), ("b", 1000))
}
"""Without `G` and its like, which is 1024**3 to Docker and 1000**3 to Kubernetes."""

_MILLISECONDS: Final = {"ms": 1, "s": 1000, "m": 60_000, "min": 60_000, "h": 3_600_000}


def _number(low: int, high: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if text.isascii() and text.isdigit() and low <= int(text) <= high:
            return int(text)
        raise ValueError(f"{text!r} is not a number from {low} to {high}")

    return parse


def _in_unit(text: str, units: Mapping[str, int], unit: str) -> Fraction | None:
    """A number with one of `units`, converted to `unit`; None for other text."""
    # Not 1.000, which is a thousand in many countries.
    found = re.fullmatch(r"([0-9]{1,20}(?:\.[0-9]{1,2})?)\s*([a-z]+)", text.lower())
    if found is None or found[2] not in units:
        return None
    return Fraction(found[1]) * units[found[2]] / units[unit.lower()]


def _amount(low: int, high: int, unit: str) -> Callable[[str], int]:
    """A parser of a size or a time, in `unit` unless it has one; rounded up."""
    is_time = unit in _MILLISECONDS
    units, examples = (
        (_MILLISECONDS, "50ms or 2s") if is_time else (_BYTES, "4KiB or 1GB")
    )

    def parse(text: str) -> int:
        found = _in_unit(text, units, unit)
        if found is not None and low <= found <= high:
            return math.ceil(found)
        try:
            return _number(low, high)(text)
        except ValueError as error:
            hint = f"; units are written as in {examples}" * (found is None)
            raise ValueError(f"{error} {unit}{hint}") from None

    return parse


def _history(text: str) -> int | timedelta:
    """Parse a number of revisions, or a time such as `12h`, `7d` or `1h30m`."""
    if text.lower() == "none":
        return NO_HISTORY
    if text.isdigit():
        return _number(0, 10**12)(text)
    parts = re.split(r"(?<=[a-z])\s*(?=[0-9])", text.lower())
    seconds = [
        _in_unit(part, {**_MILLISECONDS, "d": 86_400_000}, "s") for part in parts
    ]
    if None in seconds or not 1 <= sum(filter(None, seconds)) <= 10**9:
        raise ValueError(
            f"{text!r} is neither a number of revisions, nor a time of at least a"
            " second such as 30m, 12h or 7d, nor none"
        )
    return timedelta(seconds=float(sum(filter(None, seconds))))


def _seconds(text: str) -> float:
    try:
        value = float(_in_unit(text, _MILLISECONDS, "s") or text)
    except ValueError:
        value = 0.0
    if not 0.05 <= value <= 3600:
        raise ValueError(f"{text!r} is not a number of seconds from 0.05 to 3600")
    return value


def _text(text: str) -> str:
    # Not taken as the default, which may be another directory or no file at all.
    if not text:
        raise ValueError("must not be empty: omit it, or give a value")
    if "\0" in text:
        raise ValueError(f"{text!r} contains a NUL character")
    return text


def _path(text: str) -> str:
    path = _text(typed_path(_text(text)))
    if path.startswith(("~/", "$")) and not os.path.lexists(path):
        raise ValueError(f"{text!r} cannot be expanded: write the whole path")
    return path


def _listen_host(text: str) -> str:
    if text == "*":
        return all_addresses()
    return _text(text.removeprefix("[").removesuffix("]"))


def _name(text: str) -> str:
    if not 0 < len(text) <= MAX_MEMBER_NAME or not text.isprintable():
        raise ValueError(
            f"{text[:99]!r} is not a name of 1 to {MAX_MEMBER_NAME} characters"
        )
    return text


def _client_url(text: str) -> str:
    if url_problem(text) is not None or read_url(text)[0] not in ("http", "https"):
        raise ValueError(f"{text!r} is not http://HOST:PORT or https://HOST:PORT")
    if len(text) > MAX_REPORTED_BYTES:
        raise ValueError(
            f"has {len(text)} characters; the limit is {MAX_REPORTED_BYTES}"
        )
    return text.rstrip("/")


def _one_of(*words: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        word = "warn" if text.lower() == "warning" else text.lower()
        if word in words:
            return word
        raise ValueError(f"{text!r} is not one of {', '.join(words)}")

    return parse


def _items(text: str) -> list[str]:
    """The items of a list, between commas, semicolons or spaces."""
    text = re.sub(" ?= ?", "=", " ".join(text.split())).removesuffix(",")
    items = re.split(" ?[,;] ?| ", text.rstrip())
    if not all(items):
        raise ValueError("has an empty item")
    return items


def _list_of(parse: Callable[[str], str]) -> Callable[[str], list[str]]:
    """A parser of a list, see `_items`."""

    def parse_all(text: str) -> list[str]:
        return [parse(item) for item in _items(text)]

    return parse_all


def parse_cluster(text: str) -> dict[int, str]:
    """
    Parse the members: `URL,URL,...`, numbered from 1, or `ID=URL,...`.

    @raise ValueError: it is invalid.
    """
    if text.rstrip().endswith(","):  # as "$A,$B" without B: a smaller cluster
        raise ValueError("has an empty item")
    cluster: dict[int, str] = {}
    addresses: dict[tuple[str, ...], int] = {}
    for position, item in enumerate(_items(text), 1):
        node, url = position, item
        name, equals, rest = item.partition("=")
        if equals and "/" not in name:
            node, url = _number(1, MAX_MEMBER_ID)(name), rest
        problem = url_problem(url)
        if problem is not None:
            raise ValueError(problem)
        if node in cluster:
            raise ValueError(f"member {node} is given more than once")
        address = read_url(url)[1:]
        if address in addresses:
            raise ValueError(
                f"members {addresses[address]} and {node} have the same URL"
            )
        addresses[address] = node
        cluster[node] = url.rstrip("/")
    return cluster


def _variable(name: str) -> str:
    """The environment variable of an option."""
    return "KVDB_" + name.upper().replace("-", "_")


def _environment(name: str) -> str | None:
    """The value of an option in the environment."""
    value = os.environ.get(_variable(name))
    return None if _is_platform_value(name, value) else value


def _is_platform_value(name: str, value: str | None) -> bool:
    return (
        name == _PLATFORM_VARIABLE
        and value is not None
        and _PLATFORM_VALUE.match(value) is not None
    )


def ignored_variables() -> list[str]:
    """A warning for each variable that is ignored, as the platform has set it."""
    variable = _variable(_PLATFORM_VARIABLE)
    value = os.environ.get(variable)
    if not _is_platform_value(_PLATFORM_VARIABLE, value):
        return []
    return [
        f"{variable}={value} is ignored: it is not a port, but set by Kubernetes for a"
        f" Service named kvdb; use --{_PLATFORM_VARIABLE}, --config, or"
        " enableServiceLinks: false"
    ]


def _flag(name: str) -> bool | None:
    """The value of a flag in the environment."""
    said = _environment(name)
    if said is None:
        return None
    said = unquoted(said)
    if said.lower() not in (*_YES, *_NO):
        raise usage.UsageError(f"{_variable(name)}: {said!r} is not true or false")
    return said.lower() in _YES


def _coerce(name: str, parse: Callable[[str], Any], text: str) -> Any:
    try:
        return parse(text if parse in (_path, _name) else unquoted(text))
    except ValueError as error:
        raise usage.UsageError(f"--{name}: {error}{lookalike_hint(text)}") from None


def _check_variable(name: str, check: Callable[[str], object], value: str) -> None:
    """@raise usage.UsageError: the value is invalid; names the variable."""
    try:
        check(value)
    except usage.UsageError as error:
        why = str(error).removeprefix(f"--{name}: ")
        raise usage.UsageError(f"{_variable(name)}: {why}") from None


def _option(
    name: str, default: str | None, doc: str, parse: Callable[[str], Any] = _path
) -> list[Any]:
    return [name, None, default, doc, partial(_coerce, name, parse)]


class Options(usage.Options):
    """The options of `twistd kvdb`."""

    synopsis = "--id ID --cluster URL[,URL...] --port PORT [--join]"
    longdesc = (
        "Run one member of a replicated key-value store; without options, the only"
        " one.  Clients use HTTP on --port of any member.  Options can also be set in"
        " the environment (KVDB_DATA_DIR for --data-dir) and in a file, see --config."
    )
    optParameters = [
        _option(
            "id", "1", "Id of this member in --cluster.", _number(1, MAX_MEMBER_ID)
        ),
        _option(
            "name",
            None,
            "Name of this member for clients of etcd.  [default: member-ID]",
            _name,
        ),
        _option(
            "cluster",
            "http://127.0.0.1:12379",
            "Peer URLs of the members, by position (1, 2, ...) or as ID=URL.",
            parse_cluster,
        ),
        _option("port", "12380", "Port for clients.", _number(0, MAX_PORT)),
        _option(
            "listen-host",
            None,
            "Address at which to listen for clients.  [default: host of the peer URL]",
            _listen_host,
        ),
        _option(
            "listen-client-urls",
            None,
            "URLs at which to listen for clients, instead of --listen-host and --port:"
            " http://HOST:PORT, https://HOST:PORT, unix://PATH or unixs://PATH.",
            lambda text: listen_urls.client_listeners(_items(text)),
        ),
        _option(
            "listen-metrics-urls",
            None,
            "URLs that serve only /livez, /readyz, /health and /metrics, without TLS"
            " and credentials.",
            lambda text: listen_urls.metrics_listeners(_items(text)),
        ),
        _option(
            "listen-peer-host",
            None,
            "Address at which to listen for members.  [default: host of the peer URL]",
            _listen_host,
        ),
        _option(
            "advertise-client-url",
            None,
            "URL at which clients reach this member, if not where it listens.",
            _client_url,
        ),
        _option("data-dir", None, "Data directory.  [default: data/kvdb-ID]"),
        _option(
            "snapshot-count",
            "10000",
            "Entries applied between compactions of the log.",
            _number(10, 10**9),
        ),
        _option(
            "tick", "100", "Length of a tick in milliseconds.", _amount(5, 60_000, "ms")
        ),
        _option(
            "election-ticks",
            "10",
            "Least number of ticks without a leader before an election.",
            _number(2, 1000),
        ),
        _option(
            "heartbeat-ticks",
            "1",
            "Ticks between a leader's heartbeats.",
            _number(1, 999),
        ),
        _option(
            "sync-interval",
            "0",
            "Milliseconds by which writes may be acknowledged before they are synced."
            "  Faster on slow disks, but see docs/operating/operations.md.  0: never.",
            _amount(0, MAX_SYNC_INTERVAL, "ms"),
        ),
        _option("request-timeout", "5", "Timeout of requests in seconds.", _seconds),
        _option(
            "watch-progress-interval",
            "10",
            "Seconds between progress notifications to a watch.",
            _seconds,
        ),
        _option(
            "max-key-bytes",
            "4096",
            "Longest key in bytes.",
            _amount(1, MAX_KEY_BYTES, "B"),
        ),
        _option(
            "max-value-bytes",
            str(1 << 20),
            "Longest value in bytes.",
            _amount(1, MAX_VALUE_BYTES, "B"),
        ),
        _option(
            "max-request-bytes",
            str(MAX_REQUEST_BYTES),
            "Largest request to etcd's API, in bytes of keys and values.",
            _amount(1, MAX_STORED_BYTES, "B"),
        ),
        _option(
            "history",
            "100000",
            "Number of past revisions to keep, or a time such as 1h; 0: all, until they"
            " are compacted on request; none: only current values.",
            _history,
        ),
        _option(
            "history-bytes",
            str(1 << 30),
            "Limit of the history in bytes, if --history allows more and is not 0.",
            _amount(0, 10**15, "B"),
        ),
        _option(
            "etcd-version",
            VERSION,
            "Release of etcd that this member reports to its clients.",
            parse_version,
        ),
        _option(
            "low-space",
            "256",
            "Free disk space in MiB below which an alarm is raised.  0: never.",
            _amount(0, 10**9, "MiB"),
        ),
        _option("cert-file", None, "Certificate for the client port (PEM)."),
        _option("key-file", None, "Private key for the client port (PEM)."),
        _option("trusted-ca-file", None, "CA of client certificates (PEM)."),
        _option(
            "peer-cert-file", None, "Certificate of this member for its peers (PEM)."
        ),
        _option(
            "peer-key-file", None, "Private key of this member for its peers (PEM)."
        ),
        _option("peer-trusted-ca-file", None, "CA of the members' certificates (PEM)."),
        _option(
            "access-file",
            None,
            "Users and roles (TOML or JSON).  [default: no access control]",
        ),
        _option(
            "allowed-hosts",
            None,
            "Host names in URLs of clients: NAME, *.NAME or *, separated by commas."
            "  [default: all, or only local ones, see docs/operating/proxies.md]",
            _list_of(parse_host),
        ),
        _option(
            "allowed-origins",
            None,
            "Other origins whose web pages may read and write: https://HOST[:PORT]"
            " or *, separated by commas.  [default: none]",
            _list_of(parse_origin),
        ),
        _option(
            "idle-timeout",
            str(SERVER_IDLE_SECONDS),
            "Seconds after which an idle client connection is closed.",
            _amount(1, MAX_IDLE_SECONDS, "s"),
        ),
        _option(
            "max-connections",
            str(MAX_CONNECTIONS),
            "Limit of open client connections.",
            _number(1, MAX_CONNECTIONS_LIMIT),
        ),
        _option("config", None, "File with options by name (TOML)."),
        _option(
            "log-format",
            None,
            "Log format: text or json.  [default: text]",
            _one_of(*FORMATS),
        ),
        _option(
            "log-level",
            None,
            "Lowest level of events to log.  [default: info]",
            _one_of(*LEVELS),
        ),
        _option(
            "log-namespaces",
            None,
            f"Use those of an earlier release: {' or '.join(FORMER_NAMESPACES)}.",
            _one_of(*FORMER_NAMESPACES),
        ),
        *(
            _option(old, None, f"The former name of --{new}.", _listen_host)
            for old, new in FORMER_NAMES.items()
        ),
    ]
    optFlags = [
        ["join", None, "Join an existing cluster."],
        ["strict-version", None, "Give only etcd's fields at /version."],
        ["etcd-metrics", None, "Give metrics under the names of etcd too."],
        ["etcd-probes", None, "Serve /livez and /readyz to clients, instead of keys."],
        ["client-cert-auth", None, "Require certificates from clients."],
        [
            "peer-client-cert-auth",
            None,
            "Require certificates from members that connect.",
        ],
    ]

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """
        Parse defaults, file and environment first, then the command line.

        @raise SystemExit: an option is invalid and there is a runner, which would print
            the help before the reason of a `UsageError`.
        @raise usage.UsageError: an option is invalid and there is no runner.
        """
        try:
            self._parse(options)
        except usage.UsageError as error:
            if self.parent is None:
                raise
            raise SystemExit(f"kvdb: {error}; see kvdb --help") from None
        if self.parent is not None:
            self._check_runner()

    def _check_runner(self) -> None:
        # Here, since twistd checks its pidfile right after the options.
        runner: Any = self.parent
        try:
            removed = check_runner(runner)
        except StartupError as error:
            raise SystemExit(f"kvdb: {error}") from None
        if removed is not None:
            print(f"kvdb: {removed}", file=sys.stderr)  # noqa: T201

    def _parse(self, options: Sequence[str] | None) -> None:
        typed = list(options or [])
        told = self._told_by_file(typed)
        first = []
        for name, _, default, _, check in self.optParameters:
            value = _environment(name)
            if value is None:
                value = told.get(name, default)
            else:
                _check_variable(name, check, value)
            if value is not None:
                first.append(f"--{name}={value}")
        for name in (str(flag[0]) for flag in self.optFlags):
            said = _flag(name)
            if told.get(name, False) if said is None else said:
                first.append(f"--{name}")
        self._check_words(typed)
        super().parseOptions([*first, *typed])
        names = {
            name for name, _ in getopt.getopt(typed, self.shortOpt, self.longOpt)[0]
        }

        def precedence(name: str) -> tuple[bool, ...]:
            return f"--{name}" in names, _environment(name) is not None, name in told

        for old, new in FORMER_NAMES.items():
            pairs = zip(precedence(old), precedence(new), strict=True)
            if next(filter(any, pairs), None) == (True, False):
                self[new] = self[old]
        for name in ("port", "listen-host", "host"):
            if (False,) * 3 < precedence("listen-client-urls") <= precedence(name):
                raise usage.UsageError(
                    f"--listen-client-urls replaces --{name}: omit one"
                )

    def notes(self) -> Iterator[str]:
        """What has changed about the options that are given."""
        for old, new in FORMER_NAMES.items():
            if self[old] is not None:
                yield (
                    f"--{old} ({_variable(old)}) is now named --{new},"
                    f" which is {self[new]}"
                )
        if self["history"] == 0:
            yield (
                "--history 0 keeps all history until it is compacted;"
                " --history none keeps none"
            )

    def warnings(self) -> Iterator[str]:
        """What is probably not meant as it is taken."""
        yield from ignored_variables()
        path = self["data-dir"]
        if path is not None and meant_path(path) != path:
            yield (
                f"--data-dir: {os.path.abspath(path)!r} exists, and is used instead of"
                f" {meant_path(path)!r}: stop the member and move it there"
            )

    def _check_words(self, typed: Sequence[str]) -> None:
        """Refuse unknown options and positional arguments."""
        try:
            found, words = getopt.getopt(typed, self.shortOpt, self.longOpt)
        except getopt.error as error:
            raise usage.UsageError(f"{error}{lookalike_hint(error.opt)}") from None
        if words and not {"--help", "--version"} & dict(found).keys():
            hint = lookalike_hint(words[0])
            if found and found[-1][0].removeprefix("--") in LISTS:
                hint = hint or "; a list with spaces requires quotes"
            raise usage.UsageError(f"unexpected argument {words[0]!r}{hint}")

    def _told_by_file(self, typed: Sequence[str]) -> dict[str, str | bool]:
        """Read the configuration file, if one is given."""
        path = _environment("config")
        with suppress(getopt.error):  # reported when the command line is parsed
            for name, value in getopt.getopt(typed, self.shortOpt, self.longOpt)[0]:
                path = value if name == "--config" else path
        if path is None:
            return {}
        checks = {str(row[0]): row[4] for row in self.optParameters}
        path = checks.pop("config")(path)
        try:
            return read_config(path, checks, {str(flag[0]) for flag in self.optFlags})
        except ConfigError as error:
            raise usage.UsageError(f"--config: {error}") from None

    def postOptions(self) -> None:
        """Check options that depend on each other."""
        cluster = self["cluster"]
        if self["id"] not in cluster:
            known = ", ".join(str(node) for node in cluster)
            raise usage.UsageError(
                f"--id: {self['id']} is not in --cluster, which has {known}"
            )
        if self["heartbeat-ticks"] >= self["election-ticks"]:
            raise usage.UsageError(
                "--heartbeat-ticks: must be less than --election-ticks"
            )
        self._check_tls("")
        self._check_tls("peer-")
        if listeners := self["listen-client-urls"]:
            listen_urls.check_certificate(listeners, self["cert-file"] is not None)
        secured = [url for url in cluster.values() if read_url(url)[0] == "https"]
        if secured and self["peer-cert-file"] is None:
            raise usage.UsageError(
                f"--peer-cert-file: required, as {secured[0]} in --cluster is https"
            )

    def _check_tls(self, prefix: str) -> None:
        cert, key, ca = (f"{prefix}{name}-file" for name in _TLS_FILES)
        auth = f"{prefix}client-cert-auth"
        if (self[cert] is None) != (self[key] is None):
            raise usage.UsageError(f"--{cert} and --{key}: each requires the other")
        if self[cert] is None:
            for name in (ca, auth):
                if self[name]:
                    raise usage.UsageError(f"--{name}: requires --{cert}")
        elif prefix and self[ca] is None:
            raise usage.UsageError(
                f"--{ca}: required, as members verify each other's certificates"
            )
        elif self[auth] and self[ca] is None:
            raise usage.UsageError(f"--{auth}: requires --{ca}")
        elif not prefix and self[ca] is not None and not self[auth]:
            raise usage.UsageError(
                f"--{ca}: requires --{auth}, which makes clients send a certificate"
            )

    def _tls(self, prefix: str) -> TLSFiles | None:
        cert, key, ca = (self[f"{prefix}{name}-file"] for name in _TLS_FILES)
        if cert is None:
            return None
        return TLSFiles(
            prefix=prefix,
            cert=str(Path(cert).absolute()),
            key=str(Path(key).absolute()),
            ca=None if ca is None else str(Path(ca).absolute()),
            client_cert_auth=bool(self[f"{prefix}client-cert-auth"]),
        )

    def opt_version(self) -> NoReturn:
        """Print kvdb's version and exit."""
        print(f"kvdb {__version__}")  # noqa: T201
        raise SystemExit(0)

    def settings(self) -> Settings:
        """The settings, with paths made absolute."""
        node_id = self["id"]
        data_dir = self["data-dir"] or f"data/kvdb-{node_id}"
        listen_host = self["listen-host"] or read_url(self["cluster"][node_id])[1]
        access_file = self["access-file"]
        history = self["history"]
        is_by_time = isinstance(history, timedelta)
        return Settings(
            node_id=node_id,
            cluster=self["cluster"],
            join=bool(self["join"]),
            data_dir=str(Path(data_dir).absolute()),
            listen_host=listen_host,
            listen_peer_host=self["listen-peer-host"],
            advertise_client_url=self["advertise-client-url"],
            port=self["port"],
            client_urls=self["listen-client-urls"] or (),
            metrics_listeners=self["listen-metrics-urls"] or (),
            etcd_probes=bool(self["etcd-probes"]),
            max_key_bytes=self["max-key-bytes"],
            max_value_bytes=self["max-value-bytes"],
            max_request_bytes=self["max-request-bytes"],
            tls=self._tls(""),
            peer_tls=self._tls("peer-"),
            access_file=access_file and str(Path(access_file).absolute()),
            allowed_hosts=self["allowed-hosts"] or (),
            allowed_origins=self["allowed-origins"] or (),
            idle_seconds=self["idle-timeout"],
            max_connections=self["max-connections"],
            etcd_metrics=bool(self["etcd-metrics"]),
            etcd_version=self["etcd-version"],
            strict_version=bool(self["strict-version"]),
            node=NodeSettings(
                name=self["name"] or "",
                tick=self["tick"] / 1000,
                election_ticks=self["election-ticks"],
                heartbeat_ticks=self["heartbeat-ticks"],
                sync_interval=self["sync-interval"] / 1000,
                request_timeout=self["request-timeout"],
                progress_seconds=self["watch-progress-interval"],
                snapshot_count=self["snapshot-count"],
                low_space_bytes=self["low-space"] << 20,
                history_revisions=0 if is_by_time else history,
                history_seconds=history.total_seconds() if is_by_time else 0.0,
                history_bytes=self["history-bytes"],
            ),
        )
