"""Types all commands of a page from top to bottom, as a reader of the page would."""

from __future__ import annotations

import re

from tests.support import ROOT
from tests.support.console_docs import Shell, Step, steps_of


def typed_headings(page: str) -> list[str]:
    """The headings, of any level, of the sections of a page that contain commands."""
    sections = re.split(r"^#+ ", (ROOT / page).read_text(), flags=re.MULTILINE)
    return [text.partition("\n")[0] for text in sections if "```console" in text]


def type_page(shell: Shell, page: str, before: str | None = None) -> None:
    """
    Run every command of a page in order, and compare the output with the page.

    Each section runs in a new shell process, which has its own timeout, so the `export`
    commands of the earlier sections are repeated before it.

    @param before: the heading of the first section that is not typed.
    """
    headings = typed_headings(page)
    assert headings
    assert len(set(headings)) == len(headings), "steps_of finds only the first of two"
    if before is not None:
        headings = headings[: headings.index(before)]
    exports: list[Step] = []
    for heading in headings:
        steps = steps_of(page, heading)
        shell.type([*exports, *steps])
        exports += [step for step in steps if step.command.startswith("export ")]
