"""
Run the judges, each against a new cluster.

    python -m tests.judges [--only NAME] [--program PROGRAM]

The exit status is 1 if a chosen judge fails, or cannot run for lack of its program.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
from pathlib import Path

from tests.judges.catalogue import JUDGES, ROOT
from tests.judges.verdicts import judged

MEMBER = Path(__file__).with_name("member.py")


def kvdb_program(directory: Path) -> str:
    """Write a program that starts a member of kvdb as `etcd` is started."""
    path = directory / f"etcd.{os.getpid()}"  # another run may be using the program
    path.write_text(
        f'#!/bin/sh\nPYTHONPATH="{ROOT}" exec "{sys.executable}" "{MEMBER}" "$@"\n'
    )
    path.chmod(0o755)
    return str(path.replace(directory / "etcd"))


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
    member = program or kvdb_program(kept)
    verdicts = {judge.name: judged(judge, member, kept) for judge in chosen}
    print(f"\n{'judge':<14}{'passed':>8}{'required':>10}{'excused':>9}{'seconds':>9}")
    ran = {name: verdict for name, verdict in verdicts.items() if verdict is not None}
    for name, verdict in ran.items():
        print(
            f"{name:<14}{verdict.passed:>8}{verdict.required:>10}{verdict.excused:>9}"
            f"{verdict.seconds:>9.0f}{'' if verdict.is_good else '  FAILED'}"
        )
    for name in verdicts.keys() - ran.keys():
        print(f"{name:<14}  FAILED: it could not run")
    return int(not all(one and one.is_good for one in verdicts.values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
