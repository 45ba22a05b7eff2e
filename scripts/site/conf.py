"""Sphinx's settings for the site.  The source directory is the repository's root."""

from __future__ import annotations

from sphinx.application import Sphinx

from kvdb.common.version import __version__
from scripts.site import builder, linked_files, markup, navigation

project = "kvdb"
release = __version__
root_doc = "README"
include_patterns = ["*.md", "docs/**.md"]
exclude_patterns = [".*", "build", "data", "dist", "**/__pycache__"]

extensions = ["myst_parser"]
myst_heading_anchors = 6
smartquotes = False  # would turn the two hyphens of an option into a dash
highlight_language = "text"
# A code block in a language that Pygments does not know is shown without colours.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
html_title = f"kvdb {release}"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_additional_pages = {"search": "search.html"}
html_copy_source = False
html_show_copyright = False
html_use_index = False
templates_path = ["templates"]


def setup(app: Sphinx) -> None:
    """Register the site's builder and hooks."""
    app.add_builder(builder.SiteBuilder, override=True)
    app.set_translator("html", markup.Translator)
    app.connect("source-read", navigation.add_navigation)
    # Before Sphinx's own collector, which would offer the files as downloads.
    app.connect("doctree-read", linked_files.redirect_links, priority=400)
    app.connect("html-collect-pages", linked_files.pages)
    app.connect("doctree-resolved", markup.annotate)
