"""How make finds its Python.  All interpreters, and uv, are stand-ins."""

import shutil
import subprocess
import sys

import pytest

from scripts import choose_python
from tests.support import ROOT


def program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{text}\n")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def chosen(tmp_path, monkeypatch, capfd):
    """Runs the search on a machine whose own Python is too new."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path / "pyenv"))
    monkeypatch.setattr(sys, "executable", program(tmp_path / "bin/python3", ""))
    monkeypatch.setattr(choose_python, "SYSTEM_PYTHON", sys.executable)
    program(tmp_path / "bin/uv", "touch asked; exit 1")

    def search():
        choose_python.main()
        return capfd.readouterr().out.strip()

    return search


def test_an_optimized_python_goes_before_any_supported_one(tmp_path, chosen):
    program(tmp_path / "bin/python3.14", "exit 127")  # a shim that refuses
    of_pyenv = program(tmp_path / "pyenv/versions/3.12.1/bin/python3", "echo False")
    assert chosen() == of_pyenv
    assert program(tmp_path / "bin/python3.13", "echo False") == chosen()
    assert program(tmp_path / "bin/python3.11", "echo True") == chosen()
    assert not (tmp_path / "asked").exists()


def test_a_failed_fetch_is_repeated_and_a_successful_one_is_not(tmp_path, chosen):
    assert chosen() == sys.executable
    (tmp_path / "asked").unlink()
    program(tmp_path / "download/cpython-3.14.0/bin/python3", "echo True")
    program(tmp_path / "bin/uv", 'mkdir .venv; mv download "$UV_PYTHON_INSTALL_DIR"')
    assert chosen() == ".venv/python/cpython-3.14.0/bin/python3"
    program(tmp_path / "bin/uv", "touch asked")
    assert chosen() == ".venv/python/cpython-3.14.0/bin/python3"
    assert not (tmp_path / "asked").exists()


def test_the_running_python_is_supported():
    assert choose_python.choose([sys.executable]) == sys.executable


@pytest.mark.parametrize("words", [["env", "PYTHON=false"], ["clean"], ["help"]])
def test_make_searches_only_if_it_must(tmp_path, words):
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, tmp_path)
    program(tmp_path / "bin/python3", "touch searched")
    env = {"PATH": f"{tmp_path}/bin:/usr/bin:/bin"}
    done = subprocess.run(
        ["make", *words], cwd=tmp_path, env=env, capture_output=True, check=False
    )
    assert (b"requires Python 3.11 to 3.14" in done.stdout) == ("env" in words)
    assert not (tmp_path / "searched").exists()
