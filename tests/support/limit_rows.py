"""The rows of the manual's tables of limits and bounds."""

from __future__ import annotations

import re

from tests.support import ROOT

PAGES = ("docs/reference/limits.md", "docs/internals/bounds.md")
ROWS = [
    line.strip("| ").split(" | ")
    for page in PAGES
    for line in (ROOT / page).read_text().splitlines()
    if line.startswith("|") and not line.startswith(("| what |", "| --- |"))
]


def names_in(cell: str) -> list[str]:
    return re.findall(r"`([\w.]+)`", cell)
