"""`python -m scripts.site DIRECTORY`, run in the repository's root, builds the site."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from sphinx.cmd.build import build_main

HERE = Path(__file__).resolve().parent


def build(site: Path) -> int:
    """
    Write the site and its search index to the directory `site`, and return an exit
    status.  Any warning, such as one about a broken link or anchor, is a failure.
    """
    # An earlier build may have pages that have since been removed.
    if (site / ".buildinfo").exists():
        shutil.rmtree(site)
    with TemporaryDirectory() as cache:
        options = ["--quiet", "--fail-on-warning", "--doctree-dir", cache]
        status = build_main([*options, "-c", str(HERE), ".", str(site)])
    index = [sys.executable, "-m", "pagefind", "--quiet", "--site", str(site)]
    # With these characters, a search tells the option --history from the word.
    index += ["--include-characters=-_", "--exclude-selectors=.headerlink"]
    return subprocess.run(index, check=False).returncode or status


if __name__ == "__main__":
    sys.exit(build(Path(sys.argv[1])))
