"""Adds the HTML attributes that Pagefind and static/manual.css need."""

from __future__ import annotations

from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.writers.html5 import HTML5Translator

LONG_ROW_CHARACTERS = 90
"""A table with a longer row does not fit a phone, which shows its cells one below the
other."""

LONG_WORD_CHARACTERS = 46
"""Inline code with a longer word may be broken anywhere.  The name of every metric
is shorter, and stays whole."""

DEFINITION_WEIGHT = 10
"""The weight in the search of a name that a heading or a table of the reference
defines.  It is Pagefind's highest; ordinary text has 1."""

SUMMARY_WEIGHT = 4
"""The weight in the search of a guide's first paragraph, which names its task."""


class Translator(HTML5Translator):
    """Writes the attributes that `annotate` has left in a node."""

    def starttag(self, node: nodes.Element, *args: Any, **attributes: Any) -> str:
        return super().starttag(node, *args, **attributes, **node.get("html", {}))


def annotate(app: Sphinx, document: nodes.document, page: str) -> None:
    """Add the attributes for the search and for narrow screens to a page's nodes."""
    _mark_for_search(document, page)
    _mark_for_layout(document)


def _mark_for_search(document: nodes.document, page: str) -> None:
    for section in document.findall(nodes.section):
        # Pagefind links to a section only if the heading itself has an id.
        section[0]["ids"].append(f"{section['ids'][0]}-heading")
        if section.parent is document:
            section["html"] = {"data-pagefind-body": ""}
    if page.startswith("docs/guides/"):
        summary = document.next_node(nodes.paragraph)
        summary["html"] = {"data-pagefind-weight": SUMMARY_WEIGHT}
    elif page.startswith("docs/reference/"):
        first_cells = [row[0] for row in document.findall(nodes.row)]
        for place in [*document.findall(nodes.title), *first_cells]:
            name = place.next_node(nodes.literal)
            if name and place.astext().startswith(name.astext()):
                name["html"] = {"data-pagefind-weight": DEFINITION_WEIGHT}


def _mark_for_layout(document: nodes.document) -> None:
    for code in document.findall(nodes.literal):
        if any(len(word) > LONG_WORD_CHARACTERS for word in code.astext().split()):
            code["classes"].append("long-word")
    for table in document.findall(nodes.table):
        head, *rows = table.findall(nodes.row)
        if any(len(row.astext()) > LONG_ROW_CHARACTERS for row in rows):
            table["classes"].append("long-rows")
        for row in rows:
            for label, cell in zip(head, row, strict=True):
                if label.astext() and cell.astext():
                    cell["html"] = {"data-label": label.astext()}
