"""
Build a release in a directory: `python scripts/build_release.py dist`.

* the source distribution, and the wheel built from it: everything
* the wheel of the client alone: `kvdb.client`, without what the server depends on
  (see scripts/client/setup.py)
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def build(project: Path, target: Path, *options: str) -> None:
    """Build `project` in `target`, with the tools that its pyproject.toml names."""
    words = [sys.executable, "-m", "build", "--outdir", str(target), *options]
    done = subprocess.run(
        [*words, str(project)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if done.returncode:
        sys.exit(done.stdout)


def build_client(target: Path) -> None:
    """Build the wheel of the client alone."""
    build(ROOT / "scripts/client", target, "--wheel")


def main() -> None:
    """Build everything."""
    if len(sys.argv) != 2:
        sys.exit("usage: python scripts/build_release.py DIRECTORY")
    target = Path(sys.argv[1]).resolve()
    build(ROOT, target)
    build_client(target)
    for path in sorted(target.iterdir()):
        print(path)


if __name__ == "__main__":
    main()
