"""
Gives a page of the site to each file or folder outside the manual, such as an example,
to which the manual links.  The site then needs no copy of the repository on the web.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Any

from docutils import nodes
from pygments.lexers import find_lexer_class_for_filename
from sphinx import addnodes
from sphinx.application import Sphinx

_linked: set[Path] = set()
"""The linked files and folders, relative to the repository's root.  `make docs` reads
every page in one process, so the set is complete when the pages are written."""


def _page_of(path: Path) -> str:
    return f"files/{path.as_posix()}"


def _files_in(folder: Path) -> list[Path]:
    return sorted(path for path in folder.glob("[!.]*") if path.is_file())


def _target_outside_manual(app: Sphinx, link: nodes.Element) -> Path | None:
    """Return the path to which a link leads, or None for a page of the manual."""
    name = link["reftarget"].partition("#")[0]
    if link.get("refdomain") == "doc":  # a Markdown file, named from the root
        return None if name in app.env.found_docs else Path(app.srcdir, f"{name}.md")
    folder = Path(app.srcdir, app.env.docname).parent
    return Path(os.path.normpath(folder / name)) if name else None


def redirect_links(app: Sphinx, document: nodes.document) -> None:
    """
    Point a page's links to files and folders outside the manual at their pages.  A link
    to something that does not exist is left for Sphinx to report.
    """
    root, page = Path(app.srcdir), app.env.docname
    kinds = (addnodes.download_reference, addnodes.pending_xref)
    for link in list(document.findall(lambda node: isinstance(node, kinds))):
        target = _target_outside_manual(app, link)
        if target is None or not target.exists() or not target.is_relative_to(root):
            continue
        path = target.relative_to(root)
        _linked.add(path)
        if target.is_dir():
            _linked.update(file.relative_to(root) for file in _files_in(target))
        uri = app.builder.get_relative_uri(page, _page_of(path))
        link.replace_self(nodes.reference("", "", *link.children, refuri=uri))


def pages(app: Sphinx) -> Iterator[tuple[str, dict[str, Any], str]]:
    """Yield the name, context and template of each linked file's or folder's page."""
    for path in sorted(_linked):
        source, page = Path(app.srcdir, path), _page_of(path)
        if source.is_dir():
            items = ""
            for file in _files_in(source):
                uri = app.builder.get_relative_uri(page, _page_of(path / file.name))
                items += f'<li><a href="{uri}">{escape(file.name)}</a></li>'
            body = f"<ul>{items}</ul>"
        else:
            lexer = find_lexer_class_for_filename(path.name)
            body = app.builder.highlighter.highlight_block(
                source.read_text(errors="replace"),
                lexer.aliases[0] if lexer else "text",
                force=True,
            )
        title = escape(path.as_posix())
        yield page, {"title": title, "body": f"<h1>{title}</h1>{body}"}, "page.html"
