"""Help texts and messages lead to pages of the manual that exist."""

from __future__ import annotations

import re

from tests.support import ROOT

CALL = re.compile(r"""manual_page\(\s*["']([^"']+)["'](?:,\s*["']([^"']+))?""")


def test_each_page_and_section_that_the_programs_name_exists() -> None:
    source = "".join(path.read_text() for path in (ROOT / "kvdb").rglob("*.py"))
    named = CALL.findall(source)
    assert named
    for page, section in named:
        text = (ROOT / "docs" / page).read_text()
        assert not section or f"# {section}\n" in text, (page, section)
