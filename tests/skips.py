"""
Says in one line how many tests were skipped, and what they lack.  With
`--fail-on-skip`, which CI passes, each skipped test is listed instead, and a skip that
is not in `ALLOWED` fails the run.

A test skips itself when a program or privilege is missing.  That is convenient on a
developer's machine, but in CI it would hide that a check has stopped running.  The
summary names a missing program if the reason begins with "PROGRAM is not installed".
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

import pytest
from attrs import frozen


@frozen
class Skip:
    """A skipped test, or a module that was skipped while it was collected."""

    node_id: str
    reason: str


@frozen
class AllowedSkip:
    """
    A skip that does not fail CI.

    @ivar tests: the beginning of the node ids of the tests.
    @ivar reason: a part of the reason that they give.  Other reasons are not allowed.
    @ivar why: why CI cannot be expected to run them.
    """

    tests: str
    reason: str
    why: str

    def covers(self, skip: Skip) -> bool:
        """Whether this entry allows `skip`."""
        return skip.node_id.startswith(self.tests) and self.reason in skip.reason


ALLOWED: Final = (
    AllowedSkip(
        "tests/readme/test_goreman.py::test_procfile",
        "goreman is not installed",
        why="Debian has no goreman, and README's tour also runs the Procfile",
    ),
    AllowedSkip(
        "tests/core/raft/test_conformance.py::LibraryCases::",
        "RAFT_CASES names no directory",
        why="etcd's test cases are neither in this repository nor in a package",
    ),
)
"""The skips that CI accepts.  Prefer installing what a test needs in `.ci/run`."""


_MISSING: Final = re.compile(r"(\S+) is not installed|could not import '(\w+)")


def summary(skips: Collection[Skip]) -> str:
    """Say in one line how many `skips` there are, why, and how to list them."""
    found = [_MISSING.match(skip.reason) for skip in skips]
    missing = sorted({one[1] or one[2] for one in found if one})
    why = f" for lack of {', '.join(missing)}" if missing else ""
    if missing and not all(found):
        why += ", or for other reasons"
    count = "1 test was" if len(skips) == 1 else f"{len(skips)} tests were"
    return f"{count} skipped{why}. PYTEST_ADDOPTS=-rs shows the details."


class SkipReporter:
    """
    A pytest plugin that reports the skips of a run.

    @param is_strict: whether a skip that `allowed` does not cover fails the run.
    """

    def __init__(self, allowed: Sequence[AllowedSkip], is_strict: bool) -> None:
        self._allowed = allowed
        self._is_strict = is_strict
        self._skips: set[Skip] = set()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._record(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # pytest reports an expected failure as skipped, although the test has run.
        if not hasattr(report, "wasxfail"):
            self._record(report)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._failures() and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(
        self, terminalreporter: pytest.TerminalReporter
    ) -> None:
        if not self._skips:
            return
        if not self._is_strict:
            terminalreporter.line(summary(self._skips))
            return
        terminalreporter.section("skipped tests")
        for skip in sorted(self._skips, key=lambda one: one.node_id):
            line = f"SKIPPED {skip.node_id}: {skip.reason}"
            if entry := self._entry_for(skip):
                line += f" (allowed: {entry.why})"
            else:
                line += " (NOT ALLOWED)"
            terminalreporter.line(line)
        if failures := self._failures():
            terminalreporter.line(
                f"FAILED: skips that are not allowed: {failures}. Install what the"
                " tests need in .ci/run, or explain the skips in tests/skips.py.",
                red=True,
            )

    def _record(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.skipped:
            # The details of a skip are its file, its line and its reason.
            details = report.longrepr
            reason = details[2] if isinstance(details, tuple) else str(details)
            self._skips.add(Skip(report.nodeid, reason.removeprefix("Skipped: ")))

    def _entry_for(self, skip: Skip) -> AllowedSkip | None:
        return next((one for one in self._allowed if one.covers(skip)), None)

    def _failures(self) -> int:
        if not self._is_strict:
            return 0
        return sum(self._entry_for(skip) is None for skip in self._skips)


def pytest_addoption(parser: pytest.Parser) -> None:
    # An option and not an environment variable: the runs of pytest that test mutants
    # would inherit a variable, and a skip would then count as a mutant that was found.
    parser.addoption(
        "--fail-on-skip",
        action="store_true",
        help="fail if a test is skipped that tests/skips.py does not allow",
    )


def pytest_configure(config: pytest.Config) -> None:
    # xdist's workers send their reports to the controller, which decides for all.
    if not hasattr(config, "workerinput"):
        is_strict = config.getoption("--fail-on-skip")
        config.pluginmanager.register(SkipReporter(ALLOWED, is_strict))
