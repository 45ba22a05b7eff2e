"""The commands of the pages on running a cluster work when typed in order."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.end_to_end.typed_pages import type_page, typed_headings
from tests.support import ROOT
from tests.support.console_docs import Shell, Step, matches


def test_running_a_cluster(shell: Shell) -> None:
    type_page(shell, "docs/guides/members.md")


def test_a_forgotten_password(shell: Shell) -> None:
    type_page(shell, "docs/guides/troubleshooting.md")


def test_every_operating_page_with_commands_is_typed() -> None:
    pages = sorted((ROOT / "docs/guides").glob("*.md"))
    assert [page.name for page in pages if typed_headings(str(page))] == [
        "backup-and-recovery.md",  # by test_operations.py
        "cluster.md",
        "security.md",  # by test_security_page.py
        "troubleshooting.md",
    ]


@pytest.mark.parametrize(
    ("expected", "printed", "same"),
    [
        (["a ... c"], ["a b c"], True),
        (["a"], ["b"], False),
        (["a"], ["a", "b"], False),
        (["...", "c"], ["a", "b", "c"], True),
        (["...", "c"], ["c"], True),
        ([], ["a"], False),
        (["a.c"], ["abc"], False),
        (["a   b"], ["a b"], True),
    ],
)
def test_output_must_match_the_page(
    expected: list[str], printed: list[str], same: bool
) -> None:
    assert matches(expected, printed) is same


def test_failing_commands_are_detected(tmp_path: Path) -> None:
    shell = Shell(tmp_path, {})
    shell.type([Step("echo yes", ["yes"])])
    with pytest.raises(AssertionError, match="status 1"):
        shell.type([Step("false")])
    with pytest.raises(AssertionError, match="expected"):
        shell.type([Step("echo yes", ["no"])])
