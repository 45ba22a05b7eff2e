"""
What the confirmations of a watch prove: up to which moment it has missed no change.

Rules:

* The arrival of a confirmation proves nothing, since a proxy may delay the stream.  The
  member says how long after it got the watch's request the watch was complete, and the
  client counts that time from when it sent the request.
* That count falls behind by `MAX_DRIFT`, and by the time that the request took.  So a
  stream whose confirmations are always late is replaced, ever more rarely.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from kvdb.common.api_limits import CONFIRM_STEP_MS

MAX_DRIFT: Final = 0.001
"""The share by which a member's clock may run faster than a client's."""

LATE_SHARE: Final = 0.25
"""The share of a proof's life by which the next confirmation may be late."""

REPLACE_SECONDS: Final = 60.0
"""
A stream is replaced once its confirmations have been late for one to two times this
long.  The time doubles with each replacement that does not help.
"""


class WatchProof:
    """
    Evaluates the confirmations of one watch.  All times are by the client's clock.

    @param life: the seconds for which the watch's owner trusts a proof.
    @param entropy: returns the requested number of random bytes.
    @ivar headers: those with which the watch asks for confirmations.
    @ivar complete_at: the watch has delivered every change before this time.
    @ivar wants_new_stream: whether the watch should send its request again.
    """

    def __init__(self, life: float, entropy: Callable[[int], bytes]) -> None:
        period_ms = round(1000 * life * (1 - LATE_SHARE))
        is_offered = period_ms >= CONFIRM_STEP_MS
        self.headers = {"X-Kvdb-Confirm-Ms": str(period_ms)} if is_offered else {}
        self.complete_at = -math.inf
        self.wants_new_stream = False
        self._tolerance = life * LATE_SHARE
        self._entropy = entropy
        self._requested_at = -math.inf
        self._replace_at = math.inf
        self._patience = REPLACE_SECONDS

    def begin_stream(self, requested_at: float) -> None:
        """Note that the confirmations now come from a request sent at that time."""
        self._requested_at, self._replace_at = requested_at, math.inf
        self.wants_new_stream = False

    def confirm(self, seconds: float, now: float) -> None:
        """Note that the watch was complete `seconds` after its request arrived."""
        seconds *= 1 - MAX_DRIFT
        if self._requested_at + seconds > now:
            # A clock has jumped or drifts more, so this stream proves nothing.
            self._requested_at = -math.inf
        moment = self._requested_at + seconds
        self.complete_at = max(self.complete_at, moment)
        if now - moment < 0.8 * self._tolerance:  # in time before the polls return
            self._replace_at, self._patience = math.inf, REPLACE_SECONDS
        elif self._replace_at == math.inf:
            # A fleet's streams grow old together, but must not reconnect together.
            self._replace_at = now + self._patience * (1 + self._entropy(1)[0] / 256)
        elif now >= self._replace_at:
            self._replace_at, self._patience = math.inf, 2 * self._patience
            self.wants_new_stream = True
