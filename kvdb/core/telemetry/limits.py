"""
Counts and logs the limits that a member's clients hit.

Every limit that refuses a request, or closes a stream or a connection, has a name in
`Limit`.  Each member has one `LimitHits`, which `kvdb.api.rest.server.make_site`
creates and `/metrics` shows as `kvdb_limits_hit_total{limit=...}`.  A hit is reported
in one of two ways:

* Code that refuses a request raises an error with the attribute `limit`, and needs no
  `LimitHits`::

      raise Unavailable("the limit of 2 backups is reached", limit=Limit.BACKUPS)

  `DatabaseError`, `Problem` and `EtcdError` have that attribute, and code that turns
  one of them into another copies it.  The code that finally sends the error to the
  client calls ``limit_hits.hit(error.limit)``, so each refusal is counted once.

* Code that closes a connection or resets a stream has no error to send, and calls
  ``limit_hits.hit(Limit.ARRIVAL_TIME)`` itself.

The log line is the fixed description of the limit.  It never contains a client's text.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum, unique

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.limits")


@unique
class Limit(Enum):
    """
    A limit of scripts/reference/limits.toml.  Its value says what a member does when
    the limit is hit, for the log.
    """

    @property
    def label(self) -> str:
        """The limit's name in metrics and log lines, such as `key_size`."""
        return self.name.lower()

    # Data.
    KEY_SIZE = "refused a key that is too long; see --max-key-bytes"
    VALUE_SIZE = "refused a value that is too long; see --max-value-bytes"
    COMMAND_SIZE = "refused a write that is too large for the log or the store"
    TRANSACTION_KEYS = "refused a transaction that touches too many keys"
    TRANSACTION_DEPTH = "refused a transaction that is nested too deeply"
    TRANSACTION_OPERATIONS = "refused a transaction with too many operations"
    LEASES = "refused a lease: the cluster has too many"
    ALARMS = "refused an alarm: too many are active"
    IDEMPOTENCY_KEY_SIZE = "refused an idempotency key that is too long"

    # Watches and backups.
    WATCHES = "refused a watch: this member has too many; see --max-watches"
    STREAM_WATCHES = "refused a watch: its stream has too many"
    BACKUPS = "refused a backup: too many are in progress"
    BACKUP_STALL = "ended a backup whose client reads nothing"

    # etcd's API.
    REQUEST_SIZE = "refused a request that is too large; see --max-request-bytes"
    JSON_OBJECTS = "refused a request with too many JSON objects"
    RESPONSE_SIZE = "refused a request whose response is too large"
    SORTED_RANGE_SIZE = "refused a range that is too large to sort"
    SORT_MEMORY = "refused a range: the memory for sorting is exhausted"
    HELD_VIEWS = "refused a range: slow readers hold too many views"
    OPEN_RANGES = "refused a request: too many ranges are being read"
    RESPONSE_MEMORY = "closed a connection that read nothing while large reads waited"

    # Connections.
    CONNECTIONS = "refused or closed a connection; see --max-connections"
    REQUEST_LINE_SIZE = "refused a request line that is too long"
    HEADERS = "refused a request whose headers are too long or too many"
    BODY_SIZE = "refused a body that is too long"
    BODY_MEMORY = "refused a request: the memory for bodies is exhausted"
    ARRIVAL_TIME = "refused a request that arrived too slowly"
    UNSENT_MEMORY = "closed a connection or stream: too many responses are unsent"
    UNREAD_TIME = "closed a connection or stream whose client reads nothing"
    TLS_HANDSHAKE_TIME = "closed a connection whose TLS handshake is too slow"

    # HTTP/2.
    HTTP2_STREAMS = "refused a stream: its connection or this member has too many"
    HTTP2_FRAMES = "closed a connection for too many resets or control frames"
    HTTP2_REQUEST_MEMORY = "closed a connection: too many incomplete requests"

    # Access.
    WRONG_SECRETS = "refused a login after too many wrong secrets"
    SECRET_CHECKS = "refused a login: too many secrets wait to be checked"
    ACCOUNTS = "refused a user, role or permission: there are too many"

    # Members.
    WAITING_WRITES = "refused a write: too many are waiting"
    WAITING_RENEWALS = "refused a renewal of a lease: too many are waiting"
    DELETIONS_IN_PARTS = "refused a large deletion: too many are in progress"
    WAITING_READS = "refused a read: too many are waiting"


class LimitHits:
    """
    Counts and logs how often clients have hit each limit on one member.

    @ivar counts: how often each limit was hit since the member started.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.counts: Counter[Limit] = Counter()
        self._warnings = RateLimitedLog(clock, log)

    def hit(self, limit: Limit | None) -> None:
        """
        Count that a client hit `limit`, and log a warning unless that limit was logged
        recently.

        @param limit: None does nothing, so the `limit` of any error can be passed.
        """
        if limit is not None:
            self.counts[limit] += 1
            self._warnings.warn(limit.label, f"{limit.value} (limit {limit.label})")
