"""The tables of docs/reference/metrics.md, from the rows that `/metrics` serves."""

from __future__ import annotations

from collections.abc import Iterable

from kvdb.server.metrics.etcd_metrics import ETCD_METRICS
from kvdb.server.metrics.table import COUNTER, METRICS, Row


def name_of(row: Row) -> str:
    """Return a metric's name as Prometheus shows it."""
    return f"{row.name}_total" if row.kind == COUNTER else row.name


def _table(rows: Iterable[Row]) -> str:
    lines = ["", "| name | type | meaning |", "| --- | --- | --- |"]
    for row in rows:
        labels = ", ".join(f"`{label}`" for label in row.labels)
        kind = f"{row.kind} by {labels}" if labels else row.kind
        lines.append(f"| `{name_of(row)}` | {kind} | {row.help} |")
    return "\n".join(lines) + "\n\n"


def table() -> str:
    """Return the table of kvdb's own metrics."""
    return _table(METRICS)


def etcd_table() -> str:
    """Return the table of the metrics that `--etcd-metrics` adds."""
    return _table(ETCD_METRICS)
