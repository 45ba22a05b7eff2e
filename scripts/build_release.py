"""
Build a release in a directory: `python scripts/build_release.py dist`.

* the source distribution, and the wheel built from it: everything
* the wheel of the client alone: `kvdb.client`, without what the server depends on

Both wheels have the same modules, so only one of them can be installed at a time.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
CLIENT_DEPENDENCIES = ("attrs", "treq", "Twisted")
SERVER_MODULES = ("testing.py",)
"""Modules of the client that import the server."""

SHARED_PACKAGES = ("common", "former_names")
"""What both the client and the server import."""

CLIENT_PROJECT = """\
[build-system]
requires = {requires}
build-backend = "setuptools.build_meta"

[project]
name = "{name}-client"
description = "The Python client of kvdb, a key-value store replicated by Raft"
readme = "README.md"
license = "{license}"
license-files = ["LICENSE"]
requires-python = "{python}"
dynamic = ["version"]
classifiers = {classifiers}
dependencies = {dependencies}

[tool.setuptools]
package-data = {{kvdb = ["py.typed"]}}

[tool.setuptools.packages.find]
include = ["kvdb", "kvdb.*"]

[tool.setuptools.dynamic]
version = {{attr = "kvdb.common.version.__version__"}}
"""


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


def client_project(main: dict[str, Any]) -> str:
    """The pyproject.toml of the client, with the versions of the whole project's."""
    project = main["project"]
    needed = {
        match[0]: line
        for line in project["dependencies"]
        if (match := re.match(r"[\w-]+", line))
    }
    return CLIENT_PROJECT.format(
        requires=json.dumps(main["build-system"]["requires"]),
        name=project["name"],
        license=project["license"],
        # The upper bound is that of the storage engine, which the client does not need.
        python=project["requires-python"].partition(",<")[0],
        classifiers=json.dumps(project["classifiers"]),
        dependencies=json.dumps([needed[name] for name in CLIENT_DEPENDENCIES]),
    )


def build_client(target: Path) -> None:
    """Build the wheel of the client alone."""
    with TemporaryDirectory() as directory:
        project = Path(directory)
        package = project / "kvdb"
        ignore = shutil.ignore_patterns("__pycache__", *SERVER_MODULES)
        for name in ("client", *SHARED_PACKAGES):
            shutil.copytree(ROOT / "kvdb" / name, package / name, ignore=ignore)
        for name in ("__init__.py", "py.typed"):
            shutil.copy(ROOT / "kvdb" / name, package)
        shutil.copy(ROOT / "LICENSE", project)
        shutil.copy(ROOT / "docs/using/python-client.md", project / "README.md")
        main = tomllib.loads((ROOT / "pyproject.toml").read_text())
        (project / "pyproject.toml").write_text(client_project(main))
        build(project, target, "--wheel")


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
