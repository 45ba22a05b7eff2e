"""Checks that a herd of slow calls is spread over several turns of the reactor."""

from __future__ import annotations

from kvdb.common.lanes import LANE_SECONDS

COST = 0.4 * LANE_SECONDS
"""The time that one piece of slow work takes."""

MOST = 7
"""The most pieces that fit into a turn: twice the lane's time, and those that began."""

HERD = 30


def slow_down(monkeypatch, clock, owner, name):
    """Make each call of a method take `COST`; return the list of the calls."""
    calls, method = [], getattr(owner, name)

    def slow(*args, **kwargs):
        calls.append(args)
        clock.rightNow += COST
        return method(*args, **kwargs)

    monkeypatch.setattr(owner, name, slow)
    return calls


def turn(clock):
    """Run the calls that are due, but not those that they schedule."""
    for call in [one for one in clock.calls if one.getTime() <= clock.rightNow]:
        if call.active():
            clock.calls.remove(call)
            call.called = 1
            call.func(*call.args, **call.kw)


def assert_spread(clock, calls):
    """No turn, including the current one, makes more than `MOST` of the calls."""
    before = 0
    for _ in range(3 * HERD):
        assert len(calls) - before <= MOST
        before = len(calls)
        turn(clock)
    assert len(calls) >= HERD
