"""
Makes the site's sidebar from docs/README.md.

Each heading there begins a group, and the first link of each list item is an entry of
that group.  A page that is not listed fails the build.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from sphinx.application import Sphinx

_HEADING = re.compile(r"(##+) (.+)")
_ENTRY = re.compile(r"\* \[(.+?)\]\((\S+?)\.md\)")


def groups(contents: str) -> dict[str, list[tuple[str, str]]]:
    """
    Return the title and the name of each page that docs/README.md lists, by the caption
    of its group.  The caption of a subsection begins with that of its section.
    """
    found: dict[str, list[tuple[str, str]]] = {}
    section = caption = ""
    for line in contents.splitlines():
        if heading := _HEADING.fullmatch(line):
            if heading[1] == "##":
                section = caption = heading[2]
            else:
                caption = f"{section}: {heading[2]}"
        elif entry := _ENTRY.match(line):
            title = entry[1].replace("`", "")
            page = posixpath.normpath(f"docs/{entry[2]}")
            found.setdefault(caption, []).append((title, page))
    return found


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the sidebar's tables of contents to the source of the first page."""
    if page != app.config.root_doc:
        return
    listed = groups(Path(app.srcdir, "docs/README.md").read_text())
    next(iter(listed.values())).append(("All pages", "docs/README"))
    for caption, entries in listed.items():
        lines = [
            f"{title} <{'self' if name == page else name}>" for title, name in entries
        ]
        options = ["```{toctree}", ":hidden:", f':caption: "{caption}"']
        source[0] += "\n".join(["", *options, "", *lines, "```", ""])
