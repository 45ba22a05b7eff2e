"""
Outcomes of requests with an idempotency key, so that a retry gets the first outcome and
is not applied again.

=====  =======================================  ==================================
``i``  idempotency key                          its outcome
``j``  number                                   the idempotency key, oldest first
=====  =======================================  ==================================

Rules: the number of keys is limited, and the oldest is dropped first.  All members drop
the same keys, or they would respond differently to a retry.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence
from typing import Final

from attrs import define

from kvdb.core.raft.messages import ConfChangeV2
from kvdb.core.store.codecs.command_codec import Envelope, MemberChange
from kvdb.core.store.codecs.record_codec import decode_outcome, encode_outcome
from kvdb.core.store.commands import Outcome, OutcomeStatus, Reason
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import OUTCOME_PREFIX, TOKEN_PREFIX

MAX_IDEMPOTENCY_KEYS: Final = 100_000
"""
The number of requests with an idempotency key whose outcomes are kept, so that a retry
gets the first outcome; the oldest is dropped first.  The limit must be equal on all
members, so changing it requires a new store format.
"""

_U64: Final = struct.Struct(">Q")


def fingerprint(envelope: Envelope) -> bytes:
    """
    An 8-byte hash of a command's operation and arguments, which distinguishes a retry
    from a different request that reuses the idempotency key.
    """
    return hashlib.blake2b(envelope.payload, digest_size=8).digest()


def fingerprint_of_change(change: ConfChangeV2, record: MemberChange) -> bytes:
    """
    An 8-byte hash of a membership change, which distinguishes a retry from a different
    request that reuses the idempotency key.
    """
    kinds = [int(single.type) for single in change.changes]
    text = f"[{', '.join(map(str, kinds))}] {record.member_id} {record.url}"
    if record.replica:
        text += " replica"
    return hashlib.blake2b(text.encode(), digest_size=8).digest()


@define(slots=True, eq=False)
class IdempotencyTable:
    """
    The stored outcomes of requests with an idempotency key, numbered in order of
    arrival.

    @ivar first: the number of the oldest idempotency key that is kept.
    @ivar next: the number that the next idempotency key will get.
    """

    first: int = 0
    next: int = 0

    def records_for(self, tokens: Sequence[bytes]) -> list[bytes]:
        """The engine keys that commands with the idempotency keys `tokens` may read."""
        kept_from = self.next + len(tokens) - MAX_IDEMPOTENCY_KEYS
        dropped = [
            TOKEN_PREFIX + _U64.pack(number) for number in range(self.first, kept_from)
        ]
        return [OUTCOME_PREFIX + token for token in tokens] + dropped

    def known(self, batch: WriteBatch, token: bytes, mark: bytes) -> Outcome | None:
        """
        The stored outcome for the idempotency key `token`; None if the key is new.
        `mark` is a hash of the request's content: if it differs from the stored hash,
        the key was reused for a different request, and the result is a refusal.
        """
        data = batch.read(OUTCOME_PREFIX + token)
        if data is None:
            return None
        outcome, first_mark = decode_outcome(data)
        if mark != first_mark:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.OTHER_REQUEST)
        return outcome

    def remember(
        self, batch: WriteBatch, token: bytes, outcome: Outcome, mark: bytes
    ) -> None:
        """
        Store a request's outcome and `mark`, a hash of the request's content, under the
        idempotency key `token`.  The oldest outcome is dropped if the table is full.
        """
        changes = batch.changes
        changes[OUTCOME_PREFIX + token] = encode_outcome(outcome, mark)
        changes[TOKEN_PREFIX + _U64.pack(self.next)] = token
        self.next += 1
        if self.next - self.first > MAX_IDEMPOTENCY_KEYS:
            oldest = TOKEN_PREFIX + _U64.pack(self.first)
            forgotten = batch.read(oldest)
            assert forgotten is not None, f"no idempotency key {self.first}"
            changes[OUTCOME_PREFIX + forgotten] = None
            changes[oldest] = None
            self.first += 1
