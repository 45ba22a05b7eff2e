"""
Check that this checkout lists a commit as a release, and print its full id and its
version as the outputs of a workflow's step: `python scripts/listed_release.py COMMIT`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
PAGE: Final = "docs/guides/upgrade.md"


def in_history(name: str) -> str:
    """Return the full id of the commit whose id begins with `name`, or else ""."""
    history = subprocess.check_output(["git", "rev-list", "HEAD"], cwd=ROOT, text=True)
    # Unlike `git rev-parse`, this takes no branch or tag that is named like a commit.
    found = [one for one in history.split() if one.startswith(name)]
    return found[0] if len(found) == 1 else ""


def main() -> None:
    """Print the outputs, or exit with the reason why the commit is no release."""
    if len(sys.argv) != 2 or not re.fullmatch("[0-9a-f]{7,40}", sys.argv[1]):
        sys.exit("usage: python scripts/listed_release.py COMMIT, with 7 to 40 digits")
    commit = in_history(sys.argv[1])
    rows = r"(?m)^\| (\d+\.\d+\.\d+) \| (?:[^|]* )?([0-9a-f]{7,40}) \|"
    for version, listed in re.findall(rows, (ROOT / PAGE).read_text("utf-8")):
        if commit and in_history(listed) == commit:
            print(f"commit={commit}\nversion={version}")
            return
    sys.exit(f"{sys.argv[1]} is not the commit of a release in {PAGE}")


if __name__ == "__main__":
    main()
