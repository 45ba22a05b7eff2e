"""
Record the long checks that pass, and name those that a release still needs.

    python scripts/long_checks.py                         report on all checks
    python scripts/long_checks.py CHECK SIZE COMMAND...   run a check for the Makefile

SIZE is the value of the variable of make that sets how much the check does.  A run is
recorded in `RECORDS` if it has the full size, skips nothing essential, and passes.  The
record is valid while the source has the fingerprint that it had when the run began, and
until a run of the full size fails.  It keeps the lines that the check has printed
after "result:".
"""

from __future__ import annotations

import ast
import datetime
import fcntl
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parent.parent
RECORDS: Final = Path("tests/releases/long-checks.json")
PACKAGES: Final = ("kvdb", "twisted")
SIMULATOR: Final = "kvdb/simulation/"
RUNTIME_EXTRAS: Final = ("age", "s3", "tls")


class Check(NamedTuple):
    """
    A long check.

    @ivar command: runs the check at its full size.
    @ivar is_full: whether a SIZE is at least the full size.
    @ivar may_skip: the beginning of the names of the parts that a run may skip, or None
        if it may skip nothing.  The record lists what was skipped.
    @ivar simulates: whether it runs any code of the simulator, which no member imports.
    """

    command: str
    is_full: Callable[[str], bool]
    may_skip: str | None = None
    simulates: bool = False


def _at_least(least: int) -> Callable[[str], bool]:
    return lambda size: (
        bool(re.fullmatch(r"\d+(\.\d*)?", size)) and float(size) >= least
    )


def _without_paths(size: str) -> str:
    """Remove the options that name directories of the machine from a SIZE."""
    return " ".join(re.sub(r"--(output|data-dir|baseline)[ =]+\S+", "", size).split())


def _is_whole_preset(options: str) -> bool:
    """Whether `options` select all of the preset `performance`, and a baseline."""
    is_whole = _without_paths(options).replace("=", " ") == "--preset performance"
    return is_whole and "--baseline" in options


CHECKS: Final = {
    "sim": Check("make sim SEEDS=3000", _at_least(3000), simulates=True),
    "mutants": Check("make mutants", lambda only: not only, simulates=True),
    # Which faults can be injected depends on the kernel.  The simulator's checker
    # judges the history.
    "chaos": Check("make chaos MINUTES=15", _at_least(15), may_skip="", simulates=True),
    "soak": Check("make soak", _at_least(60)),
    # With ON_ETCD, the judges test etcd instead of kvdb.
    "etcd-judges": Check(
        "make etcd-judges", lambda only: not only and not os.environ.get("ON_ETCD")
    ),
    "machines": Check("make machines", lambda only: not only),
    "containers": Check("make containers", lambda only: not only),
    # The README has no figure from the suite "slow".
    "bench": Check(
        'make bench BENCH="--preset performance --baseline VENV"',
        _is_whole_preset,
        may_skip="slow: ",
    ),
}


def _is_text(node: object) -> bool:
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def _spell(node: Any) -> Iterator[str]:
    """
    Spell out a syntax tree without its docstrings.

    `ast.dump` would not do: versions of Python differ in the empty fields that a node
    has, and in how they split the text of an f-string.
    """
    if isinstance(node, list):
        for item in node:
            if not (isinstance(item, ast.Expr) and _is_text(item.value)):
                yield from _spell(item)
    elif isinstance(node, ast.JoinedStr):
        for part in node.values:
            yield from _spell(list(part.value) if _is_text(part) else part)
    elif isinstance(node, ast.AST):
        yield f"{type(node).__name__}("
        for name, value in sorted(ast.iter_fields(node)):
            if value is not None and (spelled := "".join(_spell(value))):
                yield f"{name}[{spelled}]"
        yield ")"
    else:
        yield f"{node!a},"


def fingerprint(root: Path, *, with_simulator: bool = True) -> str:
    """A hash of the product and its dependencies, without comments and docstrings."""
    project = tomllib.loads((root / "pyproject.toml").read_text())["project"]
    requirements = [*project["dependencies"]]
    for extra in RUNTIME_EXTRAS:
        requirements += project["optional-dependencies"][extra]
    digest = hashlib.sha256(json.dumps(sorted(requirements)).encode())
    for path in sorted(one for name in PACKAGES for one in (root / name).rglob("*")):
        name = path.relative_to(root).as_posix()
        if path.is_dir() or re.search(r"/(\.|__pycache__/|dropin\.cache)", name):
            continue
        if name.startswith(SIMULATOR) and not with_simulator:
            continue
        content = path.read_bytes()
        if path.suffix in (".py", ".pyi"):
            content = "".join(_spell(ast.parse(content, name))).encode()
        digest.update(f"{name} {len(content)} ".encode() + content)
    return digest.hexdigest()[:16]


def commit_of(root: Path) -> str:
    """The commit that is checked out, with a remark if the product differs from it."""

    def git(*words: str) -> str:
        return subprocess.run(
            ["git", *words], cwd=root, capture_output=True, text=True, check=False
        ).stdout.strip()

    try:
        commit = git("rev-parse", "--short", "HEAD") or "unknown"
        changes = git("status", "--porcelain", "--", *PACKAGES, "pyproject.toml")
    except FileNotFoundError:
        return "unknown"
    return f"{commit} with changes" if changes else commit


def record(root: Path, name: str, result: dict[str, object] | None) -> None:
    """
    Replace the record of the check `name`, or remove it if `result` is None.  Other
    checks may do the same meanwhile.
    """
    with open(root / RECORDS, "a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        records = json.loads(file.read() or "{}") | {name: result}
        kept = {key: value for key, value in sorted(records.items()) if value}
        file.truncate(0)
        file.write(json.dumps(kept, indent=2) + "\n")


def _watch(command: list[str]) -> tuple[int, list[str], list[str]]:
    """Run `command`; return its exit status, the parts it skipped, and its results."""
    said: dict[bytes, list[str]] = {b"skipped": [], b"result": []}
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        # A check cleans up when it is interrupted, so wait for it.  The terminal sends
        # SIGINT to the check too.
        signal.signal(signal.SIGINT, lambda *_: None)
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        assert process.stdout is not None
        for line in process.stdout:
            sys.stdout.buffer.write(line)
            sys.stdout.buffer.flush()
            if found := re.match(rb" *(skipped|result): (.*)", line):
                said[found[1]].append(found[2].decode(errors="replace"))
    return process.returncode, said[b"skipped"], said[b"result"]


def run(root: Path, name: str, size: str, command: list[str]) -> int:
    """Run the check `name`, record it if it counts, and return its exit status."""
    check = CHECKS[name]
    if not check.is_full(size.strip()):
        os.execvp(command[0], command)
    commit, source = commit_of(root), fingerprint(root, with_simulator=check.simulates)
    status, skipped, results = _watch(command)
    if status:
        # A random search that has passed once may have found a fault this time.
        record(root, name, None)
        return status
    for part in skipped:
        if check.may_skip is None or not part.startswith(check.may_skip):
            print(f"This run does not count for a release, because it skipped: {part}")
            return 0
    today = datetime.datetime.now(datetime.UTC).date().isoformat()
    result = {
        "size": _without_paths(size),
        "commit": commit,
        "date": today,
        "source": source,
    }
    record(root, name, {**result, "skipped": skipped, "results": results})
    print(f"Recorded in {RECORDS}: {name} has passed on {commit}.")
    return 0


def report(root: Path) -> int:
    """Print the state of each check, and return 1 if one must still pass."""
    path = root / RECORDS
    records = json.loads(path.read_text()) if path.exists() else {}
    sources = {key: fingerprint(root, with_simulator=key) for key in (False, True)}
    stale = []
    for name, check in CHECKS.items():
        last = records.get(name)
        passed = f"passed on {last['commit']}, {last['date']}" if last else "no record"
        if last and last["source"] == sources[check.simulates]:
            print("; ".join([f"{check.command}: {passed}", *last.get("results", ())]))
        else:
            stale.append(f"    {check.command:<41} # {'last ' if last else ''}{passed}")
    if stale:
        print("These long checks have not passed since the source last changed:")
        print("\n".join(stale))
    return 1 if stale else 0


def main(words: list[str]) -> int:
    """Run the command line `words`, and return the exit status."""
    if not words:
        return report(ROOT)
    if len(words) < 3 or words[0] not in CHECKS:
        sys.exit(__doc__)
    return run(ROOT, words[0], words[1], words[2:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
