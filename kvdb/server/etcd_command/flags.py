"""
The flags of etcd 3.4 to 3.6, the types of their values, and how kvdb treats each.

Rules: a flag that only tunes etcd is ignored, with a warning that says what kvdb does
instead.  A flag on which security or the meaning of the data depends is translated or
refused, never ignored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final

from attrs import frozen


class FlagError(Exception):
    """
    The command cannot start with its flags; the message names the flag or variable.

    @ivar status: the exit status.  As in etcd, it is 2 if the command line cannot be
        parsed, and otherwise 1.
    """

    def __init__(self, message: str, status: int = 1) -> None:
        super().__init__(message)
        self.status = status


class Kind(Enum):
    """The type of a flag's value; an enum value describes it in error messages."""

    TEXT = "text"
    BOOLEAN = "true or false"
    NUMBER = "a whole number"
    DURATION = "a duration such as 500ms or 1h30m"


@frozen
class Translated:
    """A flag with an equivalent; `options` are the options of kvdb that it sets."""

    options: tuple[str, ...]
    kind: Kind = Kind.TEXT


@frozen
class Ignored:
    """
    A flag that tunes something that kvdb does not have.

    @ivar instead: what kvdb does whatever the value, for the warning.
    """

    kind: Kind
    instead: str = "kvdb has no equivalent"


@frozen
class Refused:
    """
    A flag that asks for protection or behaviour that kvdb does not provide.

    @ivar why: what kvdb does instead, for the error message.
    @ivar accepts: whether a value asks for no more than kvdb does anyway.
    """

    why: str
    kind: Kind = Kind.TEXT
    accepts: Callable[[str], bool] = lambda _: False


Flag = Translated | Ignored | Refused

_DURATION_UNITS: Final = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1, "m": 60,
    "h": 3600,
}  # fmt: skip
_DURATION_PART: Final = (
    r"([0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})(ns|[uµμm]s|[smh])"
)


def duration_seconds(text: str) -> float:
    """
    Parse a duration in Go's syntax, such as `1h30m`.

    @raise ValueError: `text` is not a duration.
    """
    if text != "0" and not re.fullmatch(f"(?:{_DURATION_PART})+", text):
        raise ValueError(text)
    parts = re.findall(_DURATION_PART, text)
    return sum(float(number) * _DURATION_UNITS[unit] for number, unit in parts)


def normalized(kind: Kind, text: str) -> str:
    """
    Validate a value, and return booleans as `true` or `false` and numbers in decimal.

    @raise ValueError: Go's package `flag` would refuse the value.
    """
    try:
        if kind is Kind.BOOLEAN:
            values = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), "true")
            values |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), "false")
            return values[text]
        if kind is Kind.NUMBER:
            # In Go, a leading zero makes a number octal.
            return str(int(text, 8 if re.fullmatch("0[0-9]+", text) else 0))
        if kind is Kind.DURATION:
            duration_seconds(text)
    except (KeyError, ValueError):
        raise ValueError(f"{text[:99]!r} is not {kind.value}") from None
    return text


def _to(*options: str, kind: Kind = Kind.TEXT) -> Translated:
    return Translated(options, kind)


def _each(names: str, flag: Flag) -> dict[str, Flag]:
    return dict.fromkeys(names.split(), flag)


def _ignored(
    instead: str,
    booleans: str = "",
    numbers: str = "",
    times: str = "",
    texts: str = "",
) -> dict[str, Flag]:
    """Return ignored flags that share a warning, given their names for each type."""
    return {
        **_each(booleans, Ignored(Kind.BOOLEAN, instead)),
        **_each(numbers, Ignored(Kind.NUMBER, instead)),
        **_each(times, Ignored(Kind.DURATION, instead)),
        **_each(texts, Ignored(Kind.TEXT, instead)),
    }


def _only(*values: str) -> Callable[[str], bool]:
    return values.__contains__


def _unless_off(why: str) -> Refused:
    return Refused(why, Kind.BOOLEAN, _only("false"))


_NO_DISCOVERY: Final = "kvdb has no discovery; list the members in --initial-cluster"
_NO_AUTO_TLS: Final = "kvdb always verifies certificates; kvdbctl init creates them"

ETCD_FLAGS: Final[Mapping[str, Flag]] = {
    "name": _to("name"),
    "data-dir": _to("data-dir"),
    "listen-client-urls": _to("listen-client-urls"),
    "listen-client-http-urls": _to("listen-client-urls"),
    "listen-metrics-urls": _to("listen-metrics-urls"),
    "listen-peer-urls": _to("listen-peer-host", "listen-peer-port"),
    "advertise-client-urls": _to("advertise-client-url"),
    "initial-advertise-peer-urls": _to("peer-url"),
    "initial-cluster": _to("cluster"),
    "initial-cluster-state": _to("join"),
    "initial-cluster-token": _to("cluster-token"),
    "heartbeat-interval": _to("tick", kind=Kind.NUMBER),
    "election-timeout": _to("election-ticks", kind=Kind.NUMBER),
    "snapshot-count": _to("snapshot-count", kind=Kind.NUMBER),
    "max-request-bytes": _to("max-request-bytes", kind=Kind.NUMBER),
    "max-txn-ops": _to("max-txn-ops", kind=Kind.NUMBER),
    "auto-compaction-retention": _to("history"),
    "auto-compaction-mode": _to("history"),
    "watch-progress-notify-interval": _to(
        "watch-progress-interval", kind=Kind.DURATION
    ),
    "unsafe-no-fsync": _to("sync-interval", kind=Kind.BOOLEAN),
    "cert-file": _to("cert-file"),
    "key-file": _to("key-file"),
    "client-cert-auth": _to("client-cert-auth", kind=Kind.BOOLEAN),
    "trusted-ca-file": _to("trusted-ca-file", "client-cert-auth"),
    "peer-cert-file": _to("peer-cert-file"),
    "peer-key-file": _to("peer-key-file"),
    "peer-client-cert-auth": _to("peer-client-cert-auth", kind=Kind.BOOLEAN),
    "peer-trusted-ca-file": _to("peer-trusted-ca-file", "peer-client-cert-auth"),
    "auth-token-ttl": _to("token-ttl", kind=Kind.NUMBER),
    "auth-token": _to("token-ttl"),
    "tls-min-version": _to("tls-min-version"),
    "cipher-suites": _to("cipher-suites"),
    "cors": _to("allowed-origins"),
    "host-whitelist": _to("allowed-hosts"),
    "log-level": _to("log-level"),
    "debug": _to("log-level", kind=Kind.BOOLEAN),
    "log-format": _to("log-format"),
    "log-outputs": _to(),
    "config-file": _to(),
    **_each("auto-tls peer-auto-tls", _unless_off(_NO_AUTO_TLS)),
    **_each(
        "client-crl-file peer-crl-file",
        Refused("kvdb does not read revocation lists"),
    ),
    **_each(
        "client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname",
        Refused(
            "kvdb has no list of allowed names; use a CA that signs no others",
        ),
    ),
    **_each(
        "client-cert-file client-key-file peer-client-cert-file peer-client-key-file",
        Refused("kvdb uses one certificate as a server and a client"),
    ),
    "peer-skip-client-san-verification": _unless_off(
        "kvdb checks a member's certificate against its peer URL, which also works"
        " behind NAT"
    ),
    "tls-max-version": Refused("kvdb always accepts TLS 1.3", accepts=_only("TLS1.3")),
    "bcrypt-cost": Refused(
        "kvdb hashes passwords with scrypt, at a fixed cost",
        Kind.NUMBER,
        lambda value: int(value) <= 10,  # etcd's default
    ),
    "enable-grpc-gateway": Refused(
        "kvdb always serves the JSON gateway", Kind.BOOLEAN, _only("true")
    ),
    "force-new-cluster": _unless_off("use kvdbctl recover"),
    **_each(
        "discovery discovery-srv discovery-endpoints discovery-token",
        Refused(_NO_DISCOVERY),
    ),
    "proxy": Refused(
        "kvdb is not a proxy",
        accepts=lambda value: value.lower() in ("off", "false", "no"),  # as in YAML
    ),
    **_ignored(
        "kvdb has no quota, and accepts writes until its disk is full",
        numbers="quota-backend-bytes",
    ),
    **_ignored(
        "kvdb does not serve etcd's v2 API, so programs that use it will fail",
        booleans="enable-v2",
        texts="experimental-enable-v2v3 v2-deprecation",
    ),
    **_ignored(
        "a connection can always have 24,000 open calls, and further calls fail"
        " instead of waiting",
        numbers="max-concurrent-streams",
    ),
    **_ignored(
        "kvdb has no limit on replicas, the learners that were added with `--learner`",
        numbers="max-learners",
    ),
    **_ignored(
        "kvdb always refuses a membership change that would leave no reachable"
        " majority",
        booleans="strict-reconfig-check",
    ),
    **_ignored(
        "the Raft log is in the data directory, and so on the same disk as the store",
        texts="wal-dir",
    ),
    **_ignored(
        "kvdb sends no pings and sets no minimum time between a client's; it finds"
        " dead clients by TCP keep-alive",
        times="grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout",
    ),
    **_ignored(
        "all members track the age of leases, so a new leader does not start it again",
        booleans="experimental-enable-lease-checkpoint"
        " experimental-enable-lease-checkpoint-persist",
    ),
    **_ignored(
        "members always compare hashes of the changes that they apply, but do not"
        " compare their whole stores",
        booleans="experimental-compact-hash-check-enabled"
        " experimental-initial-corrupt-check",
        times="compact-hash-check-time corrupt-check-time",
    ),
    **_ignored(
        "kvdb always sets SO_REUSEADDR and never SO_REUSEPORT, so two processes"
        " cannot share a port",
        booleans="socket-reuse-address socket-reuse-port",
    ),
    **_ignored(
        "the system chooses the source address of connections to other members",
        booleans="experimental-set-member-localaddr",
    ),
    **_ignored(
        "a member keeps serving while it frees space",
        booleans="experimental-stop-grpc-service-on-defrag",
    ),
    **_ignored(
        "kvdb does not lock its memory, which can therefore be swapped out",
        booleans="memory-mlock",
    ),
    **_ignored(
        "kvdb always uses pre-vote, and has its own timing for the first election",
        booleans="initial-election-tick-advance pre-vote",
    ),
    **_ignored(
        "kvdb has its own timeouts for connections between members",
        times="raft-read-timeout raft-write-timeout",
    ),
    **_ignored(
        "kvdb decides by itself how much of the Raft log it keeps",
        numbers="max-snapshots max-wals snapshot-catchup-entries",
    ),
    **_ignored(
        "it tunes etcd's storage engine, which kvdb does not use",
        booleans="experimental-txn-mode-write-with-shared-buffer",
        numbers="backend-batch-limit bootstrap-defrag-threshold-megabytes"
        " compaction-batch-limit",
        times="backend-batch-interval compaction-sleep-interval",
        texts="backend-bbolt-freelist-type",
    ),
    **_ignored(
        "kvdb has none of etcd's feature gates",
        texts="feature-gates",
    ),
    **_ignored(
        "kvdb serves no profiles at /debug/pprof",
        booleans="enable-pprof",
    ),
    **_ignored(
        "kvdb always serves the same metrics",
        texts="metrics",
    ),
    **_ignored(
        "kvdb sends no traces",
        booleans="enable-distributed-tracing",
        numbers="distributed-tracing-sampling-rate",
        texts="distributed-tracing-address distributed-tracing-instance-id"
        " distributed-tracing-service-name",
    ),
    **_ignored(
        "kvdb does not log each slow request",
        times="warning-apply-duration warning-unary-request-duration",
    ),
    **_ignored(
        "kvdb always rotates a log file, by its own rules",
        booleans="enable-log-rotation",
        texts="log-rotation-config-json",
    ),
    **_ignored(
        "only --log-outputs, --log-level and --log-format configure the log",
        texts="log-output log-package-levels logger",
    ),
    **_ignored(
        "it only matters together with a flag that kvdb refuses",
        booleans="discovery-insecure-skip-tls-verify discovery-insecure-transport",
        numbers="proxy-dial-timeout proxy-failure-wait proxy-read-timeout"
        " proxy-refresh-interval proxy-write-timeout"
        " self-signed-cert-validity",
        times="discovery-dial-timeout discovery-keepalive-time"
        " discovery-keepalive-timeout discovery-request-timeout",
        texts="discovery-cacert discovery-cert discovery-fallback discovery-key"
        " discovery-password discovery-proxy discovery-srv-name"
        " discovery-user",
    ),
    **_ignored(
        "kvdb does not support etcd's downgrades",
        times="downgrade-check-time",
    ),
}
"""Every flag by its name in the newest release of etcd that has it."""


def current_name(name: str) -> str | None:
    """
    Return the key of a flag in `ETCD_FLAGS`; None if etcd has no such flag.  etcd 3.6
    dropped the prefix `experimental-` from many flags, so any flag may have it.
    """
    for candidate in (name, name.removeprefix("experimental-")):
        if candidate in ETCD_FLAGS:
            return candidate
    return None
