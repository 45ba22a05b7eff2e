"""The Python code on documentation pages."""

from __future__ import annotations

import re
from typing import Final

from tests.support import ROOT

PROGRAMS: Final = (
    "Install and connect",
    "Flask and Django",
    "asyncio",
    "FastAPI",
    "Twisted",
)
"""The sections of guides/python-client.md whose example is a complete program."""

IN_MEMORY: Final = (
    ("embedding.md", "A cluster in memory"),
    ("../reference/python-client.md", "Testing with asyncio"),
    ("../reference/python-client.md", "Testing with Twisted"),
)
"""The pages and sections whose example is a test with a `FakeCluster`."""


def section(name: str, heading: str) -> str:
    """The text below a heading of a page in docs/guides/, up to the next heading."""
    text = (ROOT / "docs/guides" / name).read_text()
    _, *parts = re.split(r"^##+ (.+)\n", text, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))[heading]


def python_blocks(name: str, *headings: str) -> list[str]:
    """The Python blocks of a page in docs/guides/, or only of the given sections."""
    if headings:
        text = "".join(section(name, heading) for heading in headings)
    else:
        text = (ROOT / "docs/guides" / name).read_text()
    return re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
