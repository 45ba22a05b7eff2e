"""
etcd's own tests in Go, as Debian ships them, against members that are processes.

`go/` has a package that stands in for etcd's `integration`, which starts members inside
the test's process.  Each test runs in a process of its own: a failed one may leave
goroutines and servers behind.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Final

from tests.judges.checks import Checks

GOCODE: Final = Path("/usr/share/gocode")
SOURCES: Final = GOCODE / "src/go.etcd.io/etcd"
STAND_IN: Final = Path(__file__).parent / "go"

DUMP_SECONDS: Final = 10
"""How long a test that has timed out may take to print its goroutines."""


def compile_tests(package: str, directory: Path, path: str | None = None) -> Path:
    """
    Compile the tests of a package of etcd.

    @param path: where Go looks for packages first.
    """
    program = directory / (package.replace("/", "-") + ".test")
    environment = {
        **os.environ,
        "GO111MODULE": "off",
        "GOPATH": f"{path or STAND_IN}:{GOCODE}",
        "GOFLAGS": "",
    }
    command = ["go", "test", "-c", "-o", str(program), f"go.etcd.io/etcd/{package}"]
    subprocess.run(command, check=True, env=environment)
    return program


def prepare(directory: Path, package: str) -> Path:
    """
    The working directory of a package's tests: they read files beside the sources.
    """
    fixtures = directory / "integration/fixtures"
    if not fixtures.exists():
        fixtures.parent.mkdir(parents=True, exist_ok=True)
        for name in ("fixtures", "fixtures-expired"):
            shutil.copytree(SOURCES / "integration" / name, fixtures.parent / name)
    working = directory / package
    working.mkdir(parents=True, exist_ok=True)
    return working


def run_tests(
    program: Path,
    working: Path,
    pattern: str,
    member: str,
    seconds: float,
    options: tuple[str, ...] = (),
) -> Checks:
    """
    Run the tests whose names match `pattern`, one by one.

    The output of each is kept in `logs/NAME.log`, with the stacks of all goroutines if
    it has timed out.  What the members of a failed test have left is in `logs/NAME/`.

    @param member: the program that is started for each member, with etcd's options.
    @param seconds: the timeout of each test.
    """
    listed = subprocess.run(
        [str(program), "-test.list", pattern, *options],
        cwd=working,
        capture_output=True,
        text=True,
        check=True,
    )
    logs = working / "logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir()
    checks = Checks()
    for name in re.findall(r"^Test\w+$", listed.stdout, re.MULTILINE):
        scratch = logs / "scratch"
        scratch.mkdir()
        environment = {
            **os.environ,
            "CLUSTER_MEMBER": member,
            "EXPECT_DEBUG": "1",  # log what programs print
            "TMPDIR": str(scratch),
        }
        command = [str(program), f"-test.run=^{name}$", "-test.v", *options]
        command.append(f"-test.timeout={seconds}s")
        with (logs / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                command,
                cwd=working,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            try:
                process.wait(seconds + DUMP_SECONDS)
            except subprocess.TimeoutExpired:
                log.write(b"\ntimed out\n")
            finally:
                _kill(process)
        text = (logs / f"{name}.log").read_text(errors="replace")
        if f"--- SKIP: {name} " not in text:
            checks.check(name, f"--- PASS: {name} " in text, logs / f"{name}.log")
        if name in checks.failed:
            scratch.rename(logs / name)
        shutil.rmtree(scratch, ignore_errors=True)
    return checks


def _kill(process: subprocess.Popen[bytes]) -> None:
    """End a test, and the members that it has left behind, which are in its session."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()
