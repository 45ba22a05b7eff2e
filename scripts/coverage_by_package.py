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
    for path in sorted(set(Path("kvdb").rglob("*.py")) - {UNCOUNTED}):
        package = path.parts[1] if len(path.parts) > 2 else "(database)"
        _, statements, _, missing, _ = coverage.analysis2(str(path))
        total, missed = packages.get(package, (0, 0))
        packages[package] = total + len(statements), missed + len(missing)
    failed = False
    print("coverage of kvdb/ by package:")
    for package, (total, missed) in sorted(packages.items()):
        percent = 100 * (total - missed) / max(total, 1)
        failed |= percent < least
        note = f"  below {least:g}%" if percent < least else ""
        print(f"  {package:12} {percent:5.1f}%  of {total} lines{note}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1])))
