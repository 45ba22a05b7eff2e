"""Adds the HTML attributes that Pagefind and static/manual.css need."""

from __future__ import annotations

from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.writers.html5 import HTML5Translator

LONG_ROW_CHARACTERS = 90
"""A table with a longer row does not fit a phone, which shows its cells one below the
other."""

DEFINITION_WEIGHT = 10
"""The weight in the search of a name that a table of the reference defines.  It is
Pagefind's highest; ordinary text has 1."""


class Translator(HTML5Translator):
    """Writes the attributes that `annotate` has left in a node."""

    def starttag(self, node: nodes.Element, *args: Any, **attributes: Any) -> str:
        return super().starttag(node, *args, **attributes, **node.get("html", {}))


def annotate(app: Sphinx, document: nodes.document, page: str) -> None:
    """Mark what the search indexes in a page, and label the cells of its tables."""
    for section in document.findall(nodes.section):
        # Pagefind links to a section only if the heading itself has an id.
        section[0]["ids"].append(f"{section['ids'][0]}-heading")
        if section.parent is document:
            section["html"] = {"data-pagefind-body": ""}
    for table in document.findall(nodes.table):
        head, *rows = table.findall(nodes.row)
        if any(len(row.astext()) > LONG_ROW_CHARACTERS for row in rows):
            table["classes"].append("long-rows")
        for row in rows:
            for label, cell in zip(head, row, strict=True):
                cell["html"] = {"data-label": label.astext()}
            name = row[0].next_node(nodes.literal)
            is_definition = name and row[0].astext().startswith(name.astext())
            if is_definition and page.startswith("docs/reference/"):
                name["html"] = {"data-pagefind-weight": DEFINITION_WEIGHT}
