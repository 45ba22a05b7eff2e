"""Nothing that programs could use at the last release goes by accident."""

import os
import re

from kvdb.api.rest.endpoints import ENDPOINTS
from kvdb.api.rest.routes import endpoint_of
from scripts.reference.python_api import PUBLIC_MODULES
from tests.releases.surface import FILE, REQUESTS, surface
from tests.support import ROOT


def is_kept(line, found):
    """A call may also require fewer arguments than it did."""
    call, _, arguments = line.partition(" can be called with ")
    given = set(re.findall(r"\w+", arguments))
    return line in found or (
        bool(arguments)
        and any(
            set(re.findall(r"\w+", other.partition(" with ")[2])) <= given
            for other in found
            if other.startswith(f"{call} can be called with ")
        )
    )


def test_nothing_is_missing(tmp_path):
    released, found = FILE.read_text().splitlines(), surface(tmp_path)
    missing = [line for line in released if not is_kept(line, found)]
    assert released and not missing, (
        "Bring these back.  If users gain by their removal, instead delete their lines"
        f" from {FILE.name}, give an upgrade step in changes/, and keep no alias:\n"
        + "\n".join(missing)
    )
    if os.environ.get("RELEASE") and not list(ROOT.glob("changes/+*")):
        assert found <= set(released), "run python -m tests.releases.surface"


def test_the_manual_and_the_examples_import_only_public_modules():
    pages = [
        page for page in ROOT.glob("docs/**/*.md") if "internals" not in page.parts
    ]
    pages += ROOT.glob("examples/**/*.py")
    text = "\n".join(page.read_text() for page in (ROOT / "README.md", *pages))
    shown = set(re.findall(r"(?m)^ *(?:from|import) (kvdb[\w.]*)", text))
    assert "kvdb.client" in shown and shown <= set(PUBLIC_MODULES)


def test_each_endpoint_is_asked():
    lines = [line.partition("?")[0].encode() for line, _ in REQUESTS]
    assert {endpoint_of(*line.split()) for line in lines} == set(ENDPOINTS)
