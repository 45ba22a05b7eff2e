"""
The command line: `twistd kvdb --id N --cluster URL,URL,... --port P [--join]`.

This module has the table of options, checks the options that depend on each other, and
turns them into `Settings`.  `option_parsers` parses single values, and `option_sources`
merges the command line, the environment and the configuration file.

Rules: an error is one line that names the option, the variable, or the file and line.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

from twisted.python import usage

from kvdb.backup.encryption import parse_recipients
from kvdb.common.api_limits import MAX_MEMBER_ID, MAX_VALUE_BYTES
from kvdb.common.saved_text import lookalike_hint, meant_path, unquoted
from kvdb.common.version import __version__
from kvdb.etcd.backend import MAX_ALL_OPERATIONS, MAX_OPERATIONS, MAX_REQUEST_BYTES
from kvdb.etcd.version import VERSION, parse_version
from kvdb.http.site import MAX_CONNECTIONS, SERVER_IDLE_SECONDS
from kvdb.http.web_pages import parse_host, parse_origin
from kvdb.node.settings import NodeSettings
from kvdb.peer.addresses import is_secured
from kvdb.raft.messages import NO_NODE
from kvdb.server.config import listen_urls, own_id
from kvdb.server.config.option_parsers import (
    MAX_MEMBER_NAME,
    amount_parser,
    choice_parser,
    list_parser,
    number_parser,
    parse_backup_url,
    parse_client_url,
    parse_cluster,
    parse_history,
    parse_listen_host,
    parse_long_time,
    parse_name,
    parse_path,
    parse_seconds,
    split_list,
)
from kvdb.server.config.option_sources import (
    OptionSources,
    ignored_variables,
    variable_name,
)
from kvdb.server.config.settings import Settings
from kvdb.server.config.shared_options import option_checksums
from kvdb.server.logs.events import FORMATS, FORMER_NAMESPACES, LEVELS
from kvdb.server.preflight import (
    MAX_CONNECTIONS_LIMIT,
    StartupError,
    check_runner,
)
from kvdb.store.limits import MAX_KEY_BYTES, MAX_STORED_BYTES
from kvdb.store.membership.peer_urls import read_url
from kvdb.tls.policy import (
    TLS_12,
    TLS_13,
    TLSPolicy,
    parse_cipher_suite,
    parse_tls_version,
)
from kvdb.tls.settings import TLSFiles

# Programs also import `MAX_MEMBER_NAME`, `ignored_variables` and `parse_cluster`
# from this module, which used to define them.
__all__ = [
    "FORMER_NAMES",
    "MAX_MEMBER_NAME",
    "Options",
    "ignored_variables",
    "parse_cluster",
]

MAX_PORT: Final = 65535
MAX_SYNC_INTERVAL: Final = 10_000
"""The highest `--sync-interval`, in milliseconds."""

MAX_IDLE_SECONDS: Final = 86_400
"""The highest value of `--idle-timeout`, in seconds."""

FORMER_NAMES: Final = {"host": "listen-host"}
"""
The current name of each renamed option, by its former name.  A former name works on the
command line, in the environment and in the configuration file.
"""

_TLS_FILES: Final = ("cert", "key", "trusted-ca")


def _coerce(name: str, parse: Callable[[str], Any], text: str) -> Any:
    try:
        return parse(text if parse in (parse_path, parse_name) else unquoted(text))
    except ValueError as error:
        raise usage.UsageError(f"--{name}: {error}{lookalike_hint(text)}") from None


def _option(
    name: str, default: str | None, doc: str, parse: Callable[[str], Any] = parse_path
) -> list[Any]:
    return [name, None, default, doc, partial(_coerce, name, parse)]


class Options(usage.Options):
    """
    The options of `twistd kvdb`.

    @param environment: the environment variables to read options from; by default,
        those of this process.
    """

    synopsis = "--id ID --cluster URL[,URL...] --port PORT [--join]"
    longdesc = (
        "Run one member of a replicated key-value store; without options, the only"
        " one.  Clients use HTTP on --port of any member.  Options can also be set in"
        " the environment (KVDB_DATA_DIR for --data-dir) and in a file, see --config."
        "  To use etcd's flags instead, see kvdb etcd --help."
    )
    optParameters = [
        _option(
            "id",
            "1",
            "Id of this member in --cluster.  Not needed with --peer-url.",
            number_parser(1, MAX_MEMBER_ID),
        ),
        _option(
            "peer-url",
            None,
            "Peer URL of this member, by which it finds its id: in --cluster, or with"
            " --join from the running cluster.",
            own_id.parse_peer_url_option,
        ),
        _option(
            "name",
            None,
            "Name of this member for clients of etcd.  [default: member-ID]",
            parse_name,
        ),
        _option(
            "cluster",
            "http://127.0.0.1:12379",
            "Peer URLs of the members, by position (1, 2, ...) or as ID=URL.",
            parse_cluster,
        ),
        _option("port", "12380", "Port for clients.", number_parser(0, MAX_PORT)),
        _option(
            "listen-host",
            None,
            "Address at which to listen for clients.  [default: host of the peer URL]",
            parse_listen_host,
        ),
        _option(
            "listen-client-urls",
            None,
            "URLs at which to listen for clients, instead of --listen-host and --port:"
            " http://HOST:PORT, https://HOST:PORT, unix://PATH or unixs://PATH.",
            lambda text: listen_urls.client_listeners(split_list(text)),
        ),
        _option(
            "listen-metrics-urls",
            None,
            "URLs that serve only /livez, /readyz, /health and /metrics, without TLS"
            " and credentials.",
            lambda text: listen_urls.metrics_listeners(split_list(text)),
        ),
        _option(
            "listen-peer-host",
            None,
            "Address at which to listen for members.  [default: host of the peer URL]",
            parse_listen_host,
        ),
        _option(
            "listen-peer-port",
            None,
            "Port at which to listen for members.  [default: port of the peer URL]",
            number_parser(0, MAX_PORT),
        ),
        _option(
            "cluster-token",
            None,
            "Text that keeps a new cluster apart from others with the same --cluster.",
            parse_name,
        ),
        _option(
            "advertise-client-url",
            None,
            "URL at which clients reach this member, if not where it listens.",
            parse_client_url,
        ),
        _option(
            "data-dir",
            None,
            "Data directory.  [default: data/kvdb-ID, or data/kvdb-HOST-PORT to join"
            " without --id]",
        ),
        _option(
            "snapshot-count",
            "10000",
            "Entries applied between compactions of the log.",
            number_parser(10, 10**9),
        ),
        _option(
            "tick",
            "100",
            "Length of a tick in milliseconds.",
            amount_parser(5, 60_000, "ms"),
        ),
        _option(
            "election-ticks",
            "10",
            "Least number of ticks without a leader before an election.",
            number_parser(2, 1000),
        ),
        _option(
            "heartbeat-ticks",
            "1",
            "Ticks between a leader's heartbeats.",
            number_parser(1, 999),
        ),
        _option(
            "sync-interval",
            "0",
            "Milliseconds by which writes may be acknowledged before they are synced."
            "  Faster on slow disks, but see docs/reference/options.md."
            "  0: never.",
            amount_parser(0, MAX_SYNC_INTERVAL, "ms"),
        ),
        _option(
            "request-timeout", "7", "Timeout of requests in seconds.", parse_seconds
        ),
        _option(
            "watch-progress-interval",
            "10",
            "Seconds between progress notifications to a watch.",
            parse_seconds,
        ),
        _option(
            "max-key-bytes",
            "4096",
            "Longest key in bytes.",
            amount_parser(1, MAX_KEY_BYTES, "B"),
        ),
        _option(
            "max-value-bytes",
            str(1 << 20),
            "Longest value in bytes.",
            amount_parser(1, MAX_VALUE_BYTES, "B"),
        ),
        _option(
            "max-request-bytes",
            str(MAX_REQUEST_BYTES),
            "Largest request to etcd's API, in bytes of keys and values.",
            amount_parser(1, MAX_STORED_BYTES, "B"),
        ),
        _option(
            "max-txn-ops",
            str(MAX_OPERATIONS),
            "Most compares, and most operations in each branch, of a transaction in"
            " etcd's API.",
            number_parser(1, MAX_ALL_OPERATIONS),
        ),
        _option(
            "history",
            "100000",
            "Number of past revisions to keep, or a time such as 1h; 0: all, until they"
            " are compacted on request; none: only current values.",
            parse_history,
        ),
        _option(
            "history-bytes",
            str(1 << 30),
            "Limit of the history in bytes, if --history allows more and is not 0.",
            amount_parser(0, 10**15, "B"),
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
            amount_parser(0, 10**9, "MiB"),
        ),
        _option(
            "backup-url",
            None,
            "Back up continuously to this directory or to s3://BUCKET/PREFIX.",
            parse_backup_url,
        ),
        _option(
            "backup-interval",
            "3",
            "Seconds between uploads of the latest changes to --backup-url.",
            parse_seconds,
        ),
        _option(
            "backup-full-interval",
            "6h",
            "Time between full backups to --backup-url.",
            parse_long_time,
        ),
        _option(
            "backup-retention",
            "7d",
            "Time for which past states can be restored from --backup-url.",
            parse_long_time,
        ),
        _option(
            "backup-recipient",
            None,
            "Encrypt what goes to --backup-url to these public keys of age (age1...).",
            parse_recipients,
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
            "tls-min-version",
            TLS_12,
            f"Lowest version of TLS, for clients and peers: {TLS_12} or {TLS_13}.",
            parse_tls_version,
        ),
        _option(
            "cipher-suites",
            None,
            "Cipher suites for TLS 1.2, separated by commas.  [default: those of ECDHE"
            " with AES-GCM or ChaCha20]",
            list_parser(parse_cipher_suite),
        ),
        _option(
            "access-file",
            None,
            "Users and roles (TOML or JSON).  [default: no access control]",
        ),
        _option(
            "initial-accounts",
            None,
            "Users (TOML) with which a new cluster enables accounts.",
        ),
        _option(
            "token-ttl",
            None,
            "Time after which a login token of etcd's API expires, such as 10m."
            "  [default: never]",
            parse_long_time,
        ),
        _option(
            "audit-log",
            None,
            "File that gets a JSON line for each write and each refused request."
            "  [default: no audit log]",
        ),
        _option(
            "allowed-hosts",
            None,
            "Host names in URLs of clients: NAME, *.NAME or *, separated by commas."
            "  [default: all, or only local ones, see docs/guides/proxies.md]",
            list_parser(parse_host),
        ),
        _option(
            "allowed-origins",
            None,
            "Other origins whose web pages may read and write: https://HOST[:PORT]"
            " or *, separated by commas.  [default: none]",
            list_parser(parse_origin),
        ),
        _option(
            "idle-timeout",
            str(SERVER_IDLE_SECONDS),
            "Seconds after which an idle client connection is closed.",
            amount_parser(1, MAX_IDLE_SECONDS, "s"),
        ),
        _option(
            "max-connections",
            str(MAX_CONNECTIONS),
            "Limit of open client connections.",
            number_parser(1, MAX_CONNECTIONS_LIMIT),
        ),
        _option("config", None, "File with options by name (TOML)."),
        _option(
            "log-format",
            None,
            "Log format: text or json.  [default: text]",
            choice_parser(*FORMATS),
        ),
        _option(
            "log-level",
            None,
            "Lowest level of events to log.  [default: info]",
            choice_parser(*LEVELS),
        ),
        _option(
            "log-namespaces",
            None,
            f"Use those of an earlier release: {' or '.join(FORMER_NAMESPACES)}.",
            choice_parser(*FORMER_NAMESPACES),
        ),
        *(
            _option(old, None, f"The former name of --{new}.", parse_listen_host)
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

    def __init__(self, environment: Mapping[str, str] | None = None) -> None:
        super().__init__()
        self._environment = os.environ if environment is None else environment
        self._has_id = self._has_cluster = True

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """
        Parse the options of the command line, the environment and the configuration
        file.

        @raise SystemExit: an option is invalid, and twistd or twist is the caller.
            Given a `UsageError`, they would print the whole help before the reason.
        @raise usage.UsageError: an option is invalid, and the caller is not twistd or
            twist.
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
        # This cannot wait for `makeService`: twistd checks its pidfile right after it
        # has parsed the options.
        runner: Any = self.parent
        try:
            removed = check_runner(runner)
        except StartupError as error:
            raise SystemExit(f"kvdb: {error}") from None
        if removed is not None:
            print(f"kvdb: {removed}", file=sys.stderr)  # noqa: T201

    def _parse(self, options: Sequence[str] | None) -> None:
        sources = OptionSources(self, options or [], self._environment)
        arguments = sources.merged_arguments()
        self._has_id = bool(sources.of("id") or not sources.of("peer-url"))
        self._has_cluster = bool(sources.of("cluster"))
        super().parseOptions(arguments)
        for old, new in FORMER_NAMES.items():
            if sources.overrides(old, new):
                self[new] = self[old]
        urls = sources.of("listen-client-urls")
        for name in ("port", "listen-host", "host"):
            if urls and urls <= sources.of(name):
                raise usage.UsageError(
                    f"--listen-client-urls replaces --{name}: omit one"
                )

    def notes(self) -> Iterator[str]:
        """Yield a log line for each given option whose name or meaning has changed."""
        for old, new in FORMER_NAMES.items():
            if self[old] is not None:
                yield (
                    f"--{old} ({variable_name(old)}) is now named --{new},"
                    f" which is {self[new]}"
                )
        if self["history"] == 0:
            yield (
                "--history 0 keeps all history until it is compacted;"
                " --history none keeps none"
            )

    def warnings(self) -> Iterator[str]:
        """
        Yield a warning for each option that probably does not do what the user meant.
        """
        yield from ignored_variables(self._environment)
        path = self["data-dir"]
        if path is not None and meant_path(path) != path:
            yield (
                f"--data-dir: {os.path.abspath(path)!r} exists, and is used instead of"
                f" {meant_path(path)!r}: stop the member and move it there"
            )

    def postOptions(self) -> None:
        """Check options that depend on each other."""
        own_url = self["peer-url"]
        if own_url is not None and not self._has_cluster:
            self["cluster"] = {self["id"]: own_url}
        cluster = self["cluster"]
        node_id = self["id"] if self._has_id else None
        if why := own_id.options_problem(node_id, own_url, cluster, join=self["join"]):
            raise usage.UsageError(why)
        if self["heartbeat-ticks"] >= self["election-ticks"]:
            raise usage.UsageError(
                "--heartbeat-ticks: must be less than --election-ticks"
            )
        if self["initial-accounts"] and self["access-file"]:
            raise usage.UsageError(
                "--initial-accounts: cannot be combined with --access-file, as a member"
                " with an access file ignores accounts"
            )
        if self["cipher-suites"] and self["tls-min-version"] == TLS_13:
            raise usage.UsageError(
                "--cipher-suites: applies only to TLS 1.2, which --tls-min-version"
                " excludes"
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
        if own_url and is_secured(own_url) and self["peer-cert-file"] is None:
            raise usage.UsageError("--peer-cert-file: required, as --peer-url is https")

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
            policy=TLSPolicy(
                min_version=self["tls-min-version"],
                cipher_suites=tuple(self["cipher-suites"] or ()),
            ),
        )

    def opt_version(self) -> NoReturn:
        """Print kvdb's version and exit."""
        print(f"kvdb {__version__}")  # noqa: T201
        raise SystemExit(0)

    def settings(self) -> Settings:
        """Return the parsed options as a member's `Settings`, with absolute paths."""
        node_id = self["id"] if self._has_id else NO_NODE
        url = self["peer-url"] or self["cluster"][node_id]
        data_dir = self["data-dir"] or (
            f"data/kvdb-{node_id}"
            if self._has_id
            else own_id.default_data_dir(url, self["cluster"], join=self["join"])
        )
        listen_host = self["listen-host"] or read_url(url)[1]
        access_file = self["access-file"]
        initial = self["initial-accounts"]
        audit_log = self["audit-log"]
        history = self["history"]
        is_by_time = isinstance(history, timedelta)
        return Settings(
            node_id=node_id,
            cluster=self["cluster"],
            own_peer_url=self["peer-url"],
            join=bool(self["join"]),
            data_dir=str(Path(data_dir).absolute()),
            listen_host=listen_host,
            listen_peer_host=self["listen-peer-host"],
            listen_peer_port=self["listen-peer-port"],
            cluster_token=self["cluster-token"],
            advertise_client_url=self["advertise-client-url"],
            port=self["port"],
            client_urls=self["listen-client-urls"] or (),
            metrics_listeners=self["listen-metrics-urls"] or (),
            etcd_probes=bool(self["etcd-probes"]),
            max_key_bytes=self["max-key-bytes"],
            max_value_bytes=self["max-value-bytes"],
            max_request_bytes=self["max-request-bytes"],
            max_txn_ops=self["max-txn-ops"],
            tls=self._tls(""),
            peer_tls=self._tls("peer-"),
            access_file=access_file and str(Path(access_file).absolute()),
            initial_accounts=initial and str(Path(initial).absolute()),
            token_ttl=self["token-ttl"] or 0.0,
            audit_log=audit_log and str(Path(audit_log).absolute()),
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
                backup_url=self["backup-url"] or "",
                backup_interval=self["backup-interval"],
                backup_full_interval=self["backup-full-interval"],
                backup_retention=self["backup-retention"],
                backup_recipients=self["backup-recipient"] or (),
                shared_options=option_checksums(self),
            ),
        )
