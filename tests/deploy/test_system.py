"""How `System` runs programs."""

import math

import pytest

from kvdb.deploy.system import System


def test_a_program_that_outlasts_its_time_is_ended():
    with pytest.raises(TimeoutError):
        System().run_within(0.01, "sleep", "60")


@pytest.mark.parametrize("seconds", [None, 60, 1e12, math.inf])
def test_any_longer_time_lets_a_program_finish(seconds):
    assert System().run_within(seconds, "echo", "a b") == "a b\n"
