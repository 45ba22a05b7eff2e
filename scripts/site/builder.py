"""Sphinx's HTML builder, with each README as the index of its folder, as on GitHub."""

from __future__ import annotations

import re
from pathlib import Path

from sphinx.builders.html import StandaloneHTMLBuilder


def _renamed(page: str) -> str:
    return re.sub(r"(^|/)README$", r"\1index", page)


class SiteBuilder(StandaloneHTMLBuilder):
    """Writes README.md as index.html, and leaves the search index to Pagefind."""

    search = False

    def get_target_uri(self, docname: str, typ: str | None = None) -> str:
        return super().get_target_uri(_renamed(docname), typ)

    def get_output_path(self, page_name: str, /) -> Path:
        return super().get_output_path(_renamed(page_name))
