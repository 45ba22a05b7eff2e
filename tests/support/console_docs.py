"""
Runs the commands in documentation pages, and compares their output.

A block ````console` has commands, each after `$ `, continued after `> `, and their
output. In the expected output, `...` matches anything within a line, and on a line of
its own any number of lines. Addresses in the page are replaced by those of the test.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from attrs import define, field

from tests.support import ROOT

SECONDS: Final = 60.0
"""Timeout of a section, in seconds."""

_MARK: Final = "kvdb-test-status-of-the-command"


@define
class Step:
    """A command with its expected output."""

    command: str
    expected: list[str] = field(factory=list)


def steps_of(page: str, heading: str) -> list[Step]:
    """The commands in one section of a page, up to the next heading."""
    text = (ROOT / page).read_text()
    match = re.search(
        rf"^(#+) {re.escape(heading)}\n(.*?)(?=^#|\Z)", text, re.MULTILINE | re.DOTALL
    )
    assert match is not None, f"{page} has no section {heading!r}"
    steps: list[Step] = []
    for block in re.findall(r"^```console\n(.*?)^```", match[2], re.M | re.S):
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append(Step(line[2:]))
            elif steps and line.startswith("> "):
                steps[-1].command += "\n" + line[2:]
            else:
                assert steps, f"{page}, {heading}: output before a command"
                steps[-1].expected.append(line)
    assert steps, f"{page}, {heading}: no commands"
    return steps


def matches(expected: list[str], lines: list[str]) -> bool:
    """Whether `lines` match the expected output."""
    parts = []
    for line in expected:
        if line.strip() == "...":
            parts.append("(?:.*\n)*?")
        else:
            words = " ".join(line.split())
            parts.append(re.escape(words).replace(re.escape("..."), ".*?") + "\n")
    said = "".join(" ".join(line.split()) + "\n" for line in lines)
    return re.fullmatch("".join(parts), said) is not None


@define
class Shell:
    """
    A shell in its own directory.

    @ivar replaced: texts of the page, with their replacements.
    @ivar environment: further variables.
    @ivar same: gives texts that may differ from the page one form.
    """

    directory: Path
    replaced: Mapping[str, str]
    environment: Mapping[str, str] = field(factory=dict)
    same: Callable[[str], str] = str

    def type(self, steps: list[Step], *, status: int = 0) -> str:
        """
        Run commands, one after the other; return the output.

        @raise AssertionError: a command failed, or its output differs.
        """
        script = "".join(
            f"{self.here(step.command)}\nprintf '\\n{_MARK} %s\\n' $?\n"
            for step in steps
        )
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
        programs = str(Path(sys.executable).parent)
        environment["PATH"] = programs + os.pathsep + environment["PATH"]
        environment |= {
            "COLUMNS": "120",
            "KVDB_PROFILE": os.devnull,
            **self.environment,
        }
        process = subprocess.Popen(
            ["bash", "-s"],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        try:
            output, _ = process.communicate(script, SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output, _ = process.communicate()
            raise AssertionError(f"not done within {SECONDS:g} s:\n{output}") from None
        parts = re.split(rf"\n{_MARK} (\d+)\n", output)
        for number, step in enumerate(steps):
            said = self._there(parts[2 * number])
            code = int(parts[2 * number + 1])
            assert code == status, f"$ {step.command}\n{said}\n(status {code})"
            lines = said.split("\n") if said else []
            if lines and not lines[-1]:
                lines.pop()
            expected = [self.same(line) for line in step.expected]
            assert matches(expected, [self.same(line) for line in lines]), (
                f"$ {step.command}\nexpected:\n"
                + "\n".join(step.expected)
                + f"\nprinted:\n{said}"
            )
        return self._there(output)

    def here(self, text: str) -> str:
        """A text of the page, with the addresses of the test."""
        for page, here in self.replaced.items():
            text = text.replace(page, here)
        return text

    def _there(self, text: str) -> str:
        for page, here in self.replaced.items():
            text = text.replace(here, page)
        return text

    def end(self) -> None:
        """Stop all nodes with a pidfile in this directory, or below it."""
        for path in self.directory.rglob("*.pid"):
            with contextlib.suppress(ProcessLookupError, ValueError):
                os.kill(int(path.read_text()), signal.SIGKILL)
