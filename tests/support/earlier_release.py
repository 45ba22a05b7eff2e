"""Data as an earlier release has left it, for tests of upgrades."""

from __future__ import annotations

from kvdb.core.store.engine.base import Engines
from kvdb.core.store.store import Store


def as_left_by_earlier_release(engines: Engines) -> Store:
    """
    The store in `engines`, which has nothing that release 0.1.0 does not know, in that
    release's format.
    """
    engine = engines.open()
    state = engine.get(b"ms")
    assert state is not None, "a store without a state"
    engine.write({b"ms": b"\0\1" + state[2:], b"mi": None})
    engine.flush()
    return Store.open(engines)
