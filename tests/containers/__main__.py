"""
Run the scenarios in containers, and print how long each repair has taken.

    python -m tests.containers [SCENARIO...]
"""

import argparse
import fcntl
import os
import shutil
import signal
import sys

from tests.containers import engine, images, pods
from tests.containers.engine import DIRECTORY
from tests.containers.scenarios import SCENARIOS
from tests.containers.site import CHECKOUT, Site
from tests.machines.containers import Unavailable
from tests.support import ROOT


def run(name):
    """Run one scenario in a copy of the working tree."""
    path = DIRECTORY / f"{name}.log"
    print(f"{name}: commands and output are in {path}", flush=True)
    shutil.rmtree(pods.STATE, ignore_errors=True)
    images.use_checkout(ROOT, images.CURRENT, CHECKOUT)
    path.unlink(missing_ok=True)
    with path.open("a+") as log:
        site = Site(log)
        try:
            SCENARIOS[name](site)
        finally:
            output = site.save_logs()
    assert "Traceback" not in output
    engine.clear()


def main(words):
    names = ", ".join(SCENARIOS)
    parser = argparse.ArgumentParser(prog="tests.containers", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=names)
    chosen = parser.parse_args(words).scenarios or list(SCENARIOS)
    if unknown := sorted(set(chosen) - set(SCENARIOS)):
        parser.error(f"{unknown[0]} is not one of {names}")
    if engine.is_isolated():
        with engine.running():
            images.build_base()
            for name in chosen:
                run(name)
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends the namespaces
    try:
        engine.check_host()
    except Unavailable as error:
        sys.exit(f"nothing was checked: {error}")
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(DIRECTORY, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another run uses {DIRECTORY}")
    images.download()
    return engine.run_isolated([sys.executable, "-m", "tests.containers", *chosen])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
