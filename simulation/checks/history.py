"""
The history of client operations, with times and results: the checkers' input.

Rules: every write has a unique value, so that a value read identifies its write;
retries with an idempotency key are one operation, from the first request to the last
response; nothing here depends on a cluster, simulated or real.
"""

from __future__ import annotations

import enum
import json
import math
from collections.abc import Iterable, Iterator
from typing import Final, TextIO

from attrs import asdict, define, field

NEVER: Final = math.inf
"""The return time recorded for an operation whose outcome never became known."""


class Kind(enum.Enum):
    """The kinds of operation that a simulated client performs on a single key."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"


class Result(enum.Enum):
    """The outcomes that a simulated client can observe for an operation."""

    PENDING = "pending"
    """The operation has no response yet.  The checkers treat this like `UNKNOWN`."""
    DONE = "done"
    ABSENT = "absent"
    """The operation's result is that the key or lease was not found."""
    CONDITION_FAILED = "condition failed"
    REFUSED = "refused"
    """The operation was not applied, and never will be."""
    COMPACTED = "compacted"
    """The operation had no effect, because the requested revision was compacted."""
    UNKNOWN = "unknown"
    """The operation may have been applied, or may yet be."""


@define(slots=True, eq=False)
class Operation:
    """
    One client operation on a single key, with its times and result, as the checkers see
    it.

    @ivar client: the client; it has one operation at a time.
    @ivar node: the member that got the request, the last one after retries.
    @ivar value: the value written or read.
    @ivar expected: the condition of a write: the revision that the key must have, 0
        for no such key; None for no condition.
    @ivar revision: the revision in the response: that of the record written, deleted or
        read; after a failed condition the current one of the key, 0 for no such key.
    @ivar stale: whether it is a stale read.
    @ivar life: how often the member had been started; used for stale reads only.
    """

    client: int
    kind: Kind
    key: str
    invoked: float
    value: str | None = None
    expected: int | None = None
    stale: bool = False
    returned: float = NEVER
    result: Result = Result.PENDING
    revision: int | None = None
    node: int = 0
    life: int = 0

    def end(self, now: float, result: Result, revision: int | None = None) -> None:
        """
        Record the operation's result, and its return time if the outcome is known.
        """
        self.result = result
        self.revision = revision
        if result is not Result.UNKNOWN:
            self.returned = now

    @property
    def is_definite(self) -> bool:
        """Whether the client knows the outcome of this operation."""
        return self.result not in (Result.PENDING, Result.UNKNOWN)

    def __str__(self) -> str:
        asked = f"{self.kind.value} {self.key}"
        if self.kind is Kind.PUT:
            asked += f"={self.value}"
        if self.expected is not None:
            asked += f" if at {self.expected}"
        if self.stale:
            asked += " (stale)"
        response = self.result.value
        if self.kind is Kind.GET and self.value is not None:
            response += f" {self.value}"
        if self.revision is not None:
            response += f" at {self.revision}"
        until = "      ..." if self.returned == NEVER else f"{self.returned:9.4f}"
        who = f"client {self.client} of node {self.node}"
        return f"{self.invoked:9.4f} -{until}  {who}: {asked}: {response}"


@define(slots=True, eq=False)
class OperationHistory:
    """The single-key operations of a run, in the order in which they began."""

    operations: list[Operation] = field(factory=list)

    def begin(self, operation: Operation) -> Operation:
        """Append an operation that is starting to the history, and return it."""
        self.operations.append(operation)
        return operation

    def __iter__(self) -> Iterator[Operation]:
        return iter(self.operations)

    def __len__(self) -> int:
        return len(self.operations)

    def by_key(self) -> dict[str, list[Operation]]:
        """The operations, grouped by key."""
        found: dict[str, list[Operation]] = {}
        for operation in self.operations:
            found.setdefault(operation.key, []).append(operation)
        return found

    def write(self, file: TextIO) -> None:
        """Write one line of JSON per operation."""
        for operation in self.operations:
            row = asdict(operation)
            row["kind"], row["result"] = operation.kind.value, operation.result.value
            if operation.returned == NEVER:
                row["returned"] = None
            file.write(json.dumps(row) + "\n")

    @classmethod
    def read(cls, lines: Iterable[str]) -> OperationHistory:
        """
        Read a history from the lines of JSON that `OperationHistory.write` produces.
        """
        history = cls()
        for line in lines:
            row = json.loads(line)
            row["kind"], row["result"] = Kind(row["kind"]), Result(row["result"])
            if row["returned"] is None:
                row["returned"] = NEVER
            history.begin(Operation(**row))
        return history
