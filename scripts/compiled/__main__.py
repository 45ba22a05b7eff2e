"""Build the compiled wheel in a directory: `python -m scripts.compiled DIRECTORY`."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from scripts.compiled.hierarchy import import_all
from scripts.compiled.rewriting import CannotCompile, rewrite
from scripts.compiled.syntax import SUPPORT

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parent.parent

SETUP: Final = """
from setuptools import setup
from scripts.compiled.compiler import ParallelBuild, extensions

found = extensions({paths!r}, "kvdb_compiled")
setup(ext_modules=found, cmdclass={{"build_ext": ParallelBuild}})
"""


def modules() -> list[str]:
    """The names of the modules that are compiled."""
    lines = (HERE / "modules.txt").read_text().splitlines()
    return [name for line in lines if (name := line.partition("#")[0].strip())]


def path_of(module: str) -> str:
    """The file of `module`, relative to the checkout."""
    return module.replace(".", "/") + ".py"


def missing_tool() -> str | None:
    """Say what this machine lacks to compile for this Python, if anything."""
    compiler, *_ = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC"))
    if shutil.which(compiler) is None:
        return f"the C compiler {compiler} is missing; on Debian, install gcc"
    header = Path(sysconfig.get_path("include"), "Python.h")
    if not header.exists():
        return f"{header} is missing; on Debian, install python3-dev"
    return None


def prepare(copy: Path) -> None:
    """
    Make `copy` a project whose wheel is the compiled build.

    @raise CannotCompile: a module has code that would behave differently.
    """
    import_all("kvdb")
    texts = rewrite({one: (ROOT / path_of(one)).read_text() for one in modules()})
    shutil.rmtree(copy, ignore_errors=True)
    ignored = shutil.ignore_patterns("__pycache__", "dropin.cache")
    for name in ("kvdb", "twisted"):
        shutil.copytree(ROOT / name, copy / name, ignore=ignored)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, copy)
    shutil.copy(HERE / "support.py", copy / path_of(SUPPORT))
    # The rewritten text goes into the wheel too, because tracebacks name its lines.
    for module, text in texts.items():
        (copy / path_of(module)).write_text(text)
    setup = SETUP.format(paths=list(map(path_of, texts)))
    (copy / "setup.py").write_text(setup)


def import_problem(wheel: Path) -> str:
    """Return the error with which a module of `wheel` cannot be imported, if any."""
    code = "from scripts.compiled.hierarchy import import_all; import_all('kvdb')"
    with TemporaryDirectory() as unpacked:
        shutil.unpack_archive(wheel, unpacked, "zip")
        command = [sys.executable, "-c", code]  # which looks in its directory first
        done = subprocess.run(command, cwd=unpacked, capture_output=True, check=False)
    return done.stderr.decode()[-3000:] if done.returncode else ""


def main() -> None:
    """Build the wheel, and print its path."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m scripts.compiled DIRECTORY")
    target = Path(sys.argv[1]).resolve()
    if problem := missing_tool():
        sys.exit(f"kvdb cannot be compiled: {problem}")
    try:
        prepare(target / "source")
    except CannotCompile as error:
        sys.exit(f"{error}.  Change that, or take the module out of modules.txt")
    for old in target.glob("*.whl"):
        old.unlink()
    log = target / "build.log"
    print(
        f"Compiling {len(modules())} modules, for several minutes; see {log}.",
        flush=True,
    )
    build = f"from setuptools.build_meta import build_wheel as b; b({str(target)!r})"
    with log.open("w") as output:
        status = subprocess.call(
            [sys.executable, "-c", build],
            cwd=target / "source",
            stdout=output,
            stderr=output,
        )
    if status:
        sys.exit(f"{log.read_text()[-3000:]}\nThe build has failed; see {log}.")
    [wheel] = target.glob("*.whl")
    if problem := import_problem(wheel):
        wheel.unlink()
        sys.exit(f"{problem}\nChange that, or take the module out of modules.txt")
    print(wheel)


if __name__ == "__main__":
    main()
