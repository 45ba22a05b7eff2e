"""
Print the interpreter for a new environment: `choose_python.py ENVIRONMENT`.

That is a supported Python, and if possible one that was built with optimization, which
takes a quarter less CPU time.  If there is none, uv fetches one into ENVIRONMENT.  If
that fails, this interpreter is printed, for the caller to refuse.

Rule: this program runs on every Python from 3.6 on.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

VERSIONS = ("3.14", "3.13", "3.12", "3.11")
SYSTEM_PYTHON = "/usr/bin/python3"

PROBE = f"""
import ensurepip, ssl, sys, sysconfig
get = sysconfig.get_config_var
# The storage engine has wheels only for the ordinary builds of CPython.
if "%d.%d" % sys.version_info[:2] in {VERSIONS} and not get("Py_GIL_DISABLED"):
    # Distributions optimize theirs; Debian's does not say so.
    print("--enable-optimizations" in get("CONFIG_ARGS") or sys.base_prefix == "/usr")
"""
"""Prints whether a supported Python is optimized, and nothing for any other."""


def candidates(fetched: Path) -> "list[str]":
    """Return the interpreters of this machine that may be supported, best first."""
    names = [sys.executable, SYSTEM_PYTHON]
    for version in (*VERSIONS, "3"):
        names += [os.path.join(one, f"python{version}") for one in os.get_exec_path()]
    # The shims of pyenv refuse every version that is not selected.
    pyenv = Path(os.environ.get("PYENV_ROOT") or os.path.expanduser("~/.pyenv"))
    for version in VERSIONS:
        names += map(str, pyenv.glob(f"versions/{version}.*/bin/python3"))
    names += map(str, fetched.glob("cpython-*/bin/python3"))
    return [name for name in dict.fromkeys(names) if shutil.which(name)]


def choose(paths: "list[str]") -> "str | None":
    """Return the first optimized interpreter, or else the first supported one."""
    supported = None
    for path in paths:
        try:
            said = subprocess.check_output([path, "-c", PROBE], stderr=subprocess.PIPE)
        except (OSError, subprocess.CalledProcessError):
            continue
        if said.strip() == b"True":
            return path
        if said.strip() == b"False":
            supported = supported or path
    return supported


def fetch(directory: Path) -> None:
    """Try to install the newest supported Python in `directory`, and nothing else."""
    print(
        f"No Python {VERSIONS[-1]} to {VERSIONS[0]} with venv was found.  Fetching"
        f" {VERSIONS[0]} into {directory}/ with uv (once).",
        file=sys.stderr,
    )
    with tempfile.TemporaryDirectory() as tools:
        uv, commands = shutil.which("uv"), []
        if uv is None:
            uv = f"{tools}/bin/uv"
            commands = [
                [sys.executable, "-m", "venv", tools],
                [f"{tools}/bin/python", "-m", "pip", "install", "--quiet", "uv"],
            ]
        commands.append([uv, "python", "install", VERSIONS[0]])
        # An old uv would refuse the options that these variables stand for.
        places = {"UV_PYTHON_INSTALL_DIR": str(directory), "UV_PYTHON_INSTALL_BIN": "0"}
        for command in commands:
            if subprocess.call(
                command, stdout=sys.stderr, env=dict(os.environ, **places)
            ):
                return


def main(environment: str = ".venv") -> None:
    """Print the interpreter, after fetching one if necessary."""
    fetched = Path(environment, "python")
    chosen = choose(candidates(fetched))
    if chosen is None:
        fetch(fetched)
        chosen = choose(candidates(fetched))
    print(chosen or sys.executable)


if __name__ == "__main__":
    main(*sys.argv[1:])
