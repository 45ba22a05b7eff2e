"""
Run a judge, and decide whether it has passed.

Only the cases that a judge names may fail.  Any other failure is repeated once, because
these programs have timeouts that a busy machine can exceed, and then fails the judge.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections import Counter
from pathlib import Path

from attrs import evolve, frozen

from tests.judges.catalogue import RUNS_TO_ITS_END, Bench, Judge
from tests.judges.checks import Checks
from tests.judges.programs import NotInstalled


@frozen
class Verdict:
    """
    The result of a judge.

    @ivar passed: how many cases have passed, without those that may fail.
    @ivar excused: how many of the cases that may fail have failed.
    @ivar failed: the other cases that have failed in the last run.
    """

    required: int
    passed: int
    excused: int
    failed: tuple[str, ...]
    seconds: float

    @property
    def is_good(self) -> bool:
        """Whether no case has failed without a reason, and none is missing."""
        return not self.failed and self.passed >= self.required


def judged(judge: Judge, program: str, kept: Path) -> Verdict | None:
    """Run `judge` on members that `program` starts; None if it is not installed."""
    print(f"{judge.name}:", flush=True)
    began = time.monotonic()
    bench = Bench(program, kept, kept / "runs" / judge.name)
    shutil.rmtree(bench.directory, ignore_errors=True)
    try:
        first = _run(judge, bench)
    except NotInstalled as error:
        print(f"  cannot run: {error}", flush=True)
        return None
    passed = Counter(first.passed)
    if failed := _unexpected(judge, first):
        print("  again:", flush=True)
        directory = bench.directory / "again"
        second = _run(judge, evolve(bench, directory=directory, repeated=failed))
        # A release's commit message quotes this, so that a rare fault is not lost.
        print(f"  result: {judge.name} repeated {', '.join(failed)}", flush=True)
        passed |= Counter(second.passed)
        failed = _unexpected(judge, second)
    return Verdict(
        required=judge.required,
        passed=sum(n for name, n in passed.items() if name not in judge.may_fail),
        excused=len(first.failed.keys() & judge.may_fail.keys()),
        failed=failed,
        seconds=time.monotonic() - began,
    )


def _run(judge: Judge, bench: Bench) -> Checks:
    bench.directory.mkdir(parents=True)
    try:
        found = judge.judge(bench)
    except (subprocess.CalledProcessError, AssertionError) as error:
        found = Checks()
        found.check(RUNS_TO_ITS_END, False, error)
    for name, what in found.failed.items():
        if name in judge.may_fail:
            print(f"  excused: {name}: {judge.may_fail[name]}", flush=True)
        else:
            print(f"  failed: {name}: {what}", flush=True)
    return found


def _unexpected(judge: Judge, found: Checks) -> tuple[str, ...]:
    return tuple(name for name in found.failed if name not in judge.may_fail)
