"""Named checks that are counted, so that none is left out in silence."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from attrs import define, field

FOUND: Final = 300
"""How much is kept of what a failed check has found, in characters."""

POLL_SECONDS: Final = 0.25
"""Between two looks at a condition, each of which may start a program."""


@define(slots=True, eq=False)
class Checks:
    """
    @ivar passed: names of the checks that held.
    @ivar failed: what each of the others has found, by its name.
    """

    passed: list[str] = field(factory=list)
    failed: dict[str, str] = field(factory=dict)

    def check(self, name: str, holds: object, found: object = "") -> None:
        """Count a check."""
        if holds:
            self.passed.append(name)
        else:
            self.failed[name] = f"{found!s:.{FOUND}}"

    def equal(self, name: str, found: object, wanted: object) -> None:
        """Check a value."""
        self.check(name, found == wanted, found)

    def soon(self, name: str, holds: Callable[[], object], seconds: float = 60) -> None:
        """Check that a condition comes true."""
        try:
            wait(holds, name, seconds)
        except AssertionError as error:
            self.failed[name] = str(error).removeprefix(f"{name}: ")
        else:
            self.passed.append(name)


def wait(condition: Callable[[], Any], what: str, seconds: float = 60) -> Any:
    """
    The first true value of a condition; an `OSError` counts as a false one.

    @raise AssertionError: there was none in time.
    """
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            if value := condition():
                return value
        time.sleep(POLL_SECONDS)
    raise AssertionError(f"{what}: not within {seconds:g} s")
