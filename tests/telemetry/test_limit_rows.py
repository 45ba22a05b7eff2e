"""
Each row of docs/reference/limits.md that refuses or closes something on a member is
counted under a name.
"""

import re

import pytest

from kvdb.telemetry.limits import Limit
from tests.support import ROOT
from tests.support.limit_rows import ROWS, names_in

REFUSES = re.compile(
    r"`[45]\d\d`|status \d|too large|too many|\b(refused|closed|reset|ends)\b"
)
"""Matches the cell "beyond the limit" of a row that does more than delay something."""

CLIENT_SIDE = (
    "bolt.reader.",
    "cli.",
    "client.",
    "deploy.",
    "offline.",
    "transfer.",
    "common.saved_text.",
)

COUNTED = {
    "store.transaction.MAX_CHANGED_KEYS": Limit.TRANSACTION_KEYS,
    "store.transaction.MAX_COMPARED_KEYS": Limit.TRANSACTION_KEYS,
    "store.transaction.MAX_DEPTH": Limit.TRANSACTION_DEPTH,
    "wal.records.MAX_ENTRY_BYTES": Limit.COMMAND_SIZE,
    "store.leases.MAX_LEASES": Limit.LEASES,
    "store.commands.MAX_IDEMPOTENCY_KEY_BYTES": Limit.IDEMPOTENCY_KEY_SIZE,
    "rest.handlers.transaction_json.MAX_OPERATIONS": Limit.TRANSACTION_OPERATIONS,
    "rest.body_limits.MIN_TRANSACTION_BODY_BYTES": Limit.BODY_SIZE,
    "rest.body_limits.MAX_OTHER_BODY_BYTES": Limit.BODY_SIZE,
    "node.watches.MAX_WATCHES": Limit.WATCHES,
    "node.backup.online.MAX_BACKUPS": Limit.BACKUPS,
    "rest.handlers.backup.BACKUP_STALL_SECONDS": Limit.BACKUP_STALL,
    "etcd.backend.MAX_REQUEST_BYTES": Limit.REQUEST_SIZE,
    "etcd.transports.framing.MAX_MESSAGE_BYTES": Limit.REQUEST_SIZE,
    "etcd.transports.gateway.MAX_OBJECTS": Limit.JSON_OBJECTS,
    "etcd.backend.MAX_ALL_OPERATIONS": Limit.TRANSACTION_OPERATIONS,
    "etcd.transactions.txn_response.MAX_RESPONSE_BYTES": Limit.RESPONSE_SIZE,
    "queries.range_query.MAX_SORTED_BYTES": Limit.SORTED_RANGE_SIZE,
    "queries.range_query.MAX_ALL_SORTED_BYTES": Limit.SORT_MEMORY,
    "store.ranges.shared_views.MAX_HELD_VIEWS": Limit.HELD_VIEWS,
    "store.store_reads.MAX_OPEN_RANGES": Limit.OPEN_RANGES,
    "etcd.calls.UNREAD_SECONDS": Limit.UNREAD_TIME,
    "etcd.transports.rpc.MAX_HELD_RESPONSE_BYTES": Limit.RESPONSE_MEMORY,
    "queries.renewals.MAX_WAITING_RENEWALS": Limit.WAITING_RENEWALS,
    "store.alarms.MAX_ALARMS": Limit.ALARMS,
    "etcd.services.watch.MAX_STREAM_WATCHES": Limit.STREAM_WATCHES,
    "etcd.services.watch.MAX_QUEUED_REQUESTS": Limit.STREAM_WATCHES,
    "http.connection.MAX_REQUEST_LINE_BYTES": Limit.REQUEST_LINE_SIZE,
    "twisted.web.http.HTTPChannel.maxHeaders": Limit.HEADERS,
    "http.connection.MAX_LENGTH_DIGITS": Limit.HEADERS,
    "http.site.ARRIVE_SECONDS": Limit.ARRIVAL_TIME,
    "http.site.SCARCE_SECONDS": Limit.ARRIVAL_TIME,
    "http.site.ROOM_SECONDS": Limit.BODY_MEMORY,
    "http.bounded_request.DRAIN_BYTES": Limit.BODY_SIZE,
    "http.unsent.MAX_UNSENT_BYTES": Limit.UNSENT_MEMORY,
    "http.site.HTTP_UNREAD_SECONDS": Limit.UNREAD_TIME,
    "http.site.SPARE_CONNECTIONS": Limit.CONNECTIONS,
    "http.site.CROWDED": Limit.CONNECTIONS,
    "rest.monitoring.MAX_MONITORING_CONNECTIONS": Limit.CONNECTIONS,
    "tls.transport.HANDSHAKE_SECONDS": Limit.TLS_HANDSHAKE_TIME,
    "http2.connection.MAX_SERVED_STREAMS": Limit.HTTP2_STREAMS,
    "http2.connection.MAX_COUNTED_STREAMS": Limit.HTTP2_STREAMS,
    "http2.engine.MAX_STREAMS": Limit.HTTP2_STREAMS,
    "http2.engine.MAX_HEADER_BYTES": Limit.HEADERS,
    "http2.engine.RESETS": Limit.HTTP2_FRAMES,
    "http2.engine.GLITCHES": Limit.HTTP2_FRAMES,
    "http2.engine.MAX_ACKNOWLEDGEMENTS": Limit.HTTP2_FRAMES,
    "http2.server.MAX_HELD_REQUEST_BYTES": Limit.HTTP2_REQUEST_MEMORY,
    "http2.connection.REQUEST_SECONDS": Limit.ARRIVAL_TIME,
    "http2.connection.ARRIVE_SECONDS": Limit.ARRIVAL_TIME,
    "http2.connection.ROOM_SECONDS": Limit.BODY_MEMORY,
    "http2.connection.MAX_HTTP2_UNSENT_BYTES": Limit.UNSENT_MEMORY,
    "access.guard.FAILURES": Limit.WRONG_SECRETS,
    "access.guard.MAX_CHECKS": Limit.SECRET_CHECKS,
    "store.access.accounts.MAX_ACCOUNTS": Limit.ACCOUNTS,
    "node.writes.proposals.MAX_WAITING": Limit.WAITING_WRITES,
    "node.reads.MAX_WAITING": Limit.WAITING_READS,
}
"""The name under which a row is counted, by one of the row's constants."""

NOT_COUNTED = {
    "http.port.DEAD_SECONDS": "the kernel closes the connection",
    "rest.monitoring.MONITORING_IDLE_SECONDS": "an idle connection loses no request",
    "node.settings.NodeSettings.max_log_bytes": "writes wait, and may time out",
    "store.engine.rocks.WRITE_BUFFERS": "writes wait, and may time out",
    "node.writes.forwarded_proposals.MAX_FORWARDED_BYTES": "a peer's message is lost",
    "backup.encryption.MAX_AGE_TEXT_BYTES": "only kvdbctl decrypts",
    "wal.moves.MAX_MOVES_BYTES": "the member does not start",
    "backup.encryption.MAX_RECIPIENTS": "the member does not start",
    "tls.reload.MAX_FILE_BYTES": "it limits an operator's file, not a client",
}
"""Why a row that matches `REFUSES` has no name, by one of its constants."""


@pytest.mark.parametrize(
    "row", [row for row in ROWS if REFUSES.search(row[2])], ids=lambda row: row[0]
)
def test_a_row_that_refuses_something_is_counted(row):
    names = names_in(row[3])
    is_client_side = all(name.startswith(CLIENT_SIDE) for name in names)
    assert is_client_side or any(n in COUNTED or n in NOT_COUNTED for n in names)


def test_each_name_belongs_to_a_row_or_an_option():
    options = {Limit.KEY_SIZE, Limit.VALUE_SIZE}
    documented = {name for row in ROWS for name in names_in(row[3])}
    in_rows = {COUNTED[name] for name in documented & COUNTED.keys()}
    assert in_rows | options == set(Limit)


def test_each_name_is_reported_somewhere():
    reported = {
        name
        for path in (ROOT / "kvdb").rglob("*.py")
        if path.parent.name != "telemetry"
        for name in re.findall(r"\bLimit\.([A-Z0-9_]+)", path.read_text())
    }
    assert reported == {limit.name for limit in Limit}
