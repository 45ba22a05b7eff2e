"""
Print the test coverage of each package of kvdb, and fail if one is below a limit.

    python scripts/coverage_by_package.py PERCENT
"""

from __future__ import annotations

import sys
from pathlib import Path

from coverage import Coverage

UNCOUNTED = Path("kvdb/tools/deploy/apply/agent.py")
"""Tests send it as text to a Python without packages, which cannot count its lines."""


def main(least: float) -> int:
    """Return the exit status: 1 if a package is below `least` percent."""
    coverage = Coverage()
    coverage.load()
    packages: dict[str, tuple[int, int]] = {}
    sources = {*Path("kvdb").rglob("*.py"), *Path("simulation").rglob("*.py")}
    for path in sorted(sources - {UNCOUNTED}):
        depth = 3 if path.parts[1] in ("api", "core", "tools") else 2
        package = "/".join(path.parent.parts[:depth])
        _, statements, _, missing, _ = coverage.analysis2(str(path))
        if statements:  # a folder that only groups packages has none
            total, missed = packages.get(package, (0, 0))
            packages[package] = total + len(statements), missed + len(missing)
    failed = False
    print("coverage by package:")
    for package, (total, missed) in sorted(packages.items()):
        percent = 100 * (total - missed) / total
        failed |= percent < least
        note = f"  below {least:g}%" if percent < least else ""
        print(f"  {package:20} {percent:5.1f}%  of {total} lines{note}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1])))
