"""The commands of docs/operating/security.md work when typed in order."""

from __future__ import annotations

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell


def test_the_tutorial_and_the_rotation_of_a_ca(shell: Shell) -> None:
    type_page(shell, "docs/operating/security.md")
