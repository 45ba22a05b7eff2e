"""The clocks of simulated machines."""

from __future__ import annotations

from kvdb.simulation.timeline import MachineClock, Timeline


def test_a_timer_waits_for_a_clock_that_became_slower() -> None:
    timeline = Timeline()
    clock = MachineClock(timeline, lambda: None)
    fired: list[float] = []
    clock.callLater(10, lambda: fired.append(timeline.now))
    timeline.run(5)
    clock.run_at(0.5)
    timeline.run(14)
    assert (fired, clock.seconds()) == ([], 9.5)
    timeline.run(20)
    assert fired == [15]
    assert clock.seconds() == 12.5


def test_with_a_slow_cpu_work_takes_time_and_delays_the_next_turn():
    timeline = Timeline()
    clock = MachineClock(timeline, lambda: None, work_seconds=0.25)
    assert (clock.seconds(), clock.seconds(), clock.peek()) == (0.25, 0.5, 0.5)
    turns = []
    clock.callLater(0, lambda: turns.append(timeline.now))
    timeline.run(1.0)
    assert turns == [0.5]
