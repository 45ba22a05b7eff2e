"""
Run the steps on Debian machines, and print how many commands each has taken.

    python -m tests.machines [STEP...]

Without arguments, all steps run but those of the compiled build.  The first step of a
cluster starts with new disks; any other boots the disks that the last run has left, so
it can be repeated alone.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import shutil
import signal
import sys
import time
from contextlib import nullcontext

from tests.machines.bucket import bucket
from tests.machines.containers import Machines, Unavailable, check_boot, check_host
from tests.machines.scenarios import SCENARIOS
from tests.machines.site import Site
from tests.machines.steps import resume
from tests.machines.supplies import Supplies
from tests.support import ROOT

DIRECTORY = ROOT / "build/machines"


def lock():
    """Keep other runs away from the disks and the supplies until this process ends."""
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(DIRECTORY, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another run uses {DIRECTORY}")


def run(scenario, names, supplies):
    """Run the steps of `scenario` that are in `names`."""
    steps = [step for step in scenario.steps if step.__name__ in names]
    if not steps:
        return
    directory = DIRECTORY / scenario.name
    first = scenario.steps[0]
    if first in steps:
        shutil.rmtree(directory, ignore_errors=True)
    elif not directory.exists():
        sys.exit(f"{steps[0].__name__} requires the machines of {first.__name__}")
    print(f"{scenario.name}: commands and journals are in {directory}", flush=True)
    with (
        Machines(directory, supplies, scenario.released) as machines,
        bucket(machines) if scenario.has_bucket else nullcontext(),
    ):
        try:
            if first not in steps:
                resume(Site(machines))
            for step in steps:
                began = time.monotonic()
                site = Site(machines)
                is_watched = scenario.is_watched and step is not first
                with site.watched() if is_watched else nullcontext():
                    step(site)
                    site.check()
                print(
                    f"  {step.__name__:<18} commands: {site.commands}"
                    f"   acknowledged writes: {site.writes:<6}"
                    f" seconds: {time.monotonic() - began:.0f}",
                    flush=True,
                )
        finally:
            machines.save_journals()


def main(words):
    names = [step.__name__ for one in SCENARIOS for step in one.steps]
    parser = argparse.ArgumentParser(prog="tests.machines", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=", ".join(names))
    chosen = parser.parse_args(words).steps or [
        step.__name__ for one in SCENARIOS if one.is_default for step in one.steps
    ]
    if unknown := sorted(set(chosen) - set(names)):
        parser.error(f"{unknown[0]} is not one of {', '.join(names)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the machines
    try:
        check_host()
        lock()
        supplies = Supplies(DIRECTORY)
        supplies.prepare_root()
        check_boot(DIRECTORY / "trial", supplies)
    except Unavailable as error:
        sys.exit(f"nothing was checked: {error}")
    supplies.prepare_software()
    for scenario in SCENARIOS:
        run(scenario, chosen, supplies)


if __name__ == "__main__":
    main(sys.argv[1:])
