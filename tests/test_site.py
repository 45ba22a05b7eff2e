"""The manual as a site: its search, and the mistakes that fail its build."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.api.dashboard.browser import PHONE, chromium, open_page
from tests.support import ROOT

pytestmark = pytest.mark.slow

SITE = "http://127.0.0.1/manual/"
"""Where the browser believes the site to be.  No request leaves the browser."""

SEARCHES = {
    "rollback": "docs/guides/restore.html",
    "Client.lock": "docs/reference/python-api.html",
    "--history": "docs/reference/options.html",
}


def build(repository: Path, site: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "scripts.site", site]
    return subprocess.run(
        command, cwd=repository, capture_output=True, text=True, check=False
    )


def test_searches_find_their_pages_without_other_hosts(tmp_path: Path) -> None:
    built = build(ROOT, tmp_path)
    assert built.returncode == 0, built.stderr
    elsewhere = []

    def serve(route) -> None:
        url = route.request.url
        if url.startswith(SITE):
            route.fulfill(path=tmp_path / urlsplit(url).path.removeprefix("/manual/"))
        else:
            elsewhere.append(url)
            route.abort()

    with chromium() as browser, open_page(browser, viewport=PHONE) as page:
        page.context.route("**/*", serve)
        for query, expected in SEARCHES.items():
            page.goto(f"{SITE}index.html")
            page.click(".header-left label")
            page.get_by_placeholder("Search").fill(query)
            page.keyboard.press("Enter")
            results = page.locator(".pagefind-ui__result-inner > p > a")
            results.nth(2).wait_for()
            page.locator(".pagefind-ui__loading").first.wait_for(state="detached")
            found = results.evaluate_all("links => links.map((link) => link.href)")
            assert SITE + expected in found[:2], query
    assert elsewhere == []


def test_broken_links_and_unlisted_pages_fail_the_build(tmp_path: Path) -> None:
    files = {
        "README.md": "# Top\n[a](docs/a.md#gone) [b](docs/gone.md) [c](#lost)"
        " [d](examples/gone.py) [e](examples) [f](docs/a.md#with---dashes)",
        "docs/README.md": "# All\n## Start\n* [Top](../README.md)\n* [A](a.md)",
        "docs/a.md": "# A\n## With `--dashes`",
        "docs/unlisted.md": "# Unlisted",
        "examples/page.html": "<script>",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    site = tmp_path / "build"
    built = build(tmp_path, site)
    assert built.returncode == 1
    warnings = re.findall(r".*WARNING.*", built.stderr)
    mistakes = ["'gone'", "docs/gone", "'lost'", "examples/gone.py", "docs/unlisted"]
    assert len(warnings) == len(mistakes), built.stderr
    assert [one for one in mistakes if one not in built.stderr] == []
    assert 'href="files/examples.html"' in (site / "index.html").read_text()
    assert "&lt;" in (site / "files/examples/page.html.html").read_text()
