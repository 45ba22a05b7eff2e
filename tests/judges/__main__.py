"""
Run the judges, each against a new cluster, and compare the counts of passed tests.

    python -m tests.judges [--only NAME] [--program PROGRAM]

A judge whose program is missing is skipped.  The exit status is 1 if a count is too
low, or if all were skipped.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from attrs import frozen

from tests.judges.catalogue import JUDGES, ROOT, Bench, Judge
from tests.judges.checks import Checks
from tests.judges.programs import NotInstalled

MEMBER = Path(__file__).with_name("member.py")


@frozen
class Row:
    """The result of a judge; `passed` is None if it was skipped."""

    judge: Judge
    passed: int | None
    seconds: float

    @property
    def is_enough(self) -> bool:
        """Whether as many tests have passed as must."""
        return self.passed is None or self.passed >= self.judge.least


def kvdb_program(directory: Path) -> str:
    """Write a program that starts a member of kvdb as `etcd` is started."""
    path = directory / f"etcd.{os.getpid()}"  # another run may be using the program
    path.write_text(
        f'#!/bin/sh\nPYTHONPATH="{ROOT}" exec "{sys.executable}" "{MEMBER}" "$@"\n'
    )
    path.chmod(0o755)
    return str(path.replace(directory / "etcd"))


def run(judge: Judge, program: str, kept: Path) -> Row:
    """Run one judge."""
    print(f"{judge.name}:", flush=True)
    directory = kept / "runs" / judge.name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    began = time.monotonic()
    try:
        found = judge.judge(Bench(program, kept, directory))
    except NotInstalled as error:
        print(f"  skipped: {error}", flush=True)
        return Row(judge, None, 0)
    except (subprocess.CalledProcessError, AssertionError) as error:
        found = Checks(failed=[f"{error!s:.500}"])
    for name in found.failed:
        print(f"  failed: {name}", flush=True)
    return Row(judge, len(found.passed), time.monotonic() - began)


def main(words: list[str]) -> int:
    """Run what is chosen; return the exit status."""
    parser = argparse.ArgumentParser(prog="tests.judges", description=__doc__)
    parser.add_argument("--only", default="", help="beginning of the names")
    parser.add_argument(
        "--program",
        default=os.environ.get("ON_ETCD"),
        help="a real etcd instead of kvdb (default: $ON_ETCD)",
    )
    options = parser.parse_args(words)
    chosen = [judge for judge in JUDGES if judge.name.startswith(options.only)]
    if not chosen:
        names = ", ".join(judge.name for judge in JUDGES)
        parser.error(f"--only: {options.only!r} is not the beginning of one of {names}")
    kept = ROOT / "build" / "judges"
    kept.mkdir(parents=True, exist_ok=True)
    program = options.program and shutil.which(options.program)
    if options.program and not program:
        parser.error(f"{options.program}: not found; give the path of an etcd")
    program = program and os.path.abspath(program)
    print(f"on {program or 'kvdb'}; logs are in {kept / 'runs'}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends what was started
    # A shell's background job ignores SIGINT.  Members would inherit that, and one of
    # etcd's tests stops its member with SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    rows = [run(judge, program or kvdb_program(kept), kept) for judge in chosen]
    print(f"\n{'judge':<14}{'passed':>8}{'required':>10}{'on etcd':>9}{'seconds':>9}")
    for row in rows:
        judge = row.judge
        passed = "skipped" if row.passed is None else row.passed
        print(
            f"{judge.name:<14}{passed:>8}{judge.least:>10}{judge.on_etcd:>9}"
            f"{row.seconds:>9.0f}{'' if row.is_enough else '  too few'}"
        )
    has_run = any(row.passed is not None for row in rows)
    return 0 if has_run and all(row.is_enough for row in rows) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
