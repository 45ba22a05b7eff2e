"""
Errors of etcd's API for limits that etcd does not have.

Each has the code and the text of etcd's nearest error, followed by the limit that the
request met.  Limits that etcd has too keep its exact text, which clients recognize.
"""

from __future__ import annotations

from kvdb.api.etcd import errors
from kvdb.api.etcd.errors import EtcdError
from kvdb.core.telemetry.limits import Limit


def too_large(limit: Limit, detail: str) -> EtcdError:
    """Build the error for a request that is too large, or reads or changes too much."""
    return _with_detail(errors.request_too_large(), limit, detail)


def too_many_operations(limit: Limit, detail: str) -> EtcdError:
    """Build the error for a transaction with too many operations or nested levels."""
    return _with_detail(errors.too_many_operations(), limit, detail)


def exhausted(limit: Limit | None, detail: str) -> EtcdError:
    """
    Build the error for a request that the member or cluster lacks capacity for now.
    """
    return _with_detail(errors.too_many_requests(), limit, detail)


def _with_detail(nearest: EtcdError, limit: Limit | None, detail: str) -> EtcdError:
    return EtcdError(nearest.code, f"{nearest.text}: {detail}", limit=limit)
