"""How much of the reactor's time the applier takes."""

from itertools import count

import pytest
from twisted.internet.task import Clock

from kvdb.core.node.storage.applier import Applier
from tests.core.node.cluster import Cluster

SLICE_SECONDS = 1 / 128


@pytest.mark.parametrize(
    ("lag", "tick", "allowed", "expected"),
    [
        (0, 0.1, 99, 1),
        (0.5, 0.1, 99, 1),
        (1, 0.1, 99, 7),
        (1, 1, 99, 7),
        (1, 0.005, 99, 2),
        (1, 1, 3, 3),
    ],
)
def test_slices_in_a_row(monkeypatch, lag, tick, allowed, expected):
    """A store that lags stops after half a tick, or as soon as it takes no more."""
    clock, slices = Clock(), count(1)

    def apply_slice(_):
        clock.rightNow += SLICE_SECONDS  # as in one turn, no timer runs meanwhile

    store = Cluster(1).leader().store
    applier = Applier(store, None, None, clock, None, None, None, None, tick)
    monkeypatch.setattr(Applier, "_apply_slice", apply_slice)
    applier.submit(None)
    clock.advance(lag)
    applier.apply_slices(lambda: next(slices) < allowed)
    assert clock.seconds() - lag == expected * SLICE_SECONDS
