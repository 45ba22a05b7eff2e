"""What is read, built and printed for a wheel, a checkout and a git URL."""

import importlib.util
import shutil
import subprocess

import pytest

from kvdb.tools.deploy.apply.source import read_source, shown
from kvdb.tools.deploy.errors import DeployError

# A build backend without requirements, so that pip needs no index.
PROJECT = """
[build-system]
requires = []
build-backend = "backend"
backend-path = ["kvdb"]
"""
BACKEND = """
import os, zipfile

def build_wheel(directory, *_, **__):
    os.makedirs("build/lib", exist_ok=True)
    name, info = "kvdb_raft-1.2.3-py3-none-any.whl", "kvdb_raft-1.2.3.dist-info"
    with zipfile.ZipFile(f"{directory}/{name}", "w") as archive:
        fields = "Metadata-Version: 2.1\\nName: kvdb-raft\\nVersion: 1.2.3\\n"
        archive.writestr(f"{info}/METADATA", fields)
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\\nTag: py3-none-any\\n")
        archive.writestr("seen", repr(os.listdir("build/lib")))
    return name
"""


@pytest.fixture
def checkout(tmp_path):
    path = tmp_path / "my checkout"
    for name in (
        "pyproject.toml",
        "kvdb/common/version.py",
        "kvdb-cluster/admin/ca.key",
        "build/lib/stale.py",
    ):
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_text('__version__: Final = "1.2.3"\n')
    return path


def test_only_the_sources_of_a_checkout_name_the_release(checkout):
    source = read_source(checkout.name, checkout.parent)
    assert set(source.files) == {
        "sources/pyproject.toml",
        "sources/kvdb/common/version.py",
    }
    # Under another name, the release that the machines have would be an upgrade.
    assert source.release_name() == "1.2.3-5c4b1c928c50"
    (checkout / "kvdb/new.py").touch()
    changed = read_source(str(checkout), checkout)
    assert changed.release_name() != source.release_name()


@pytest.mark.slow
def test_a_wheel_is_built_from_a_copy_of_the_checkout(checkout):
    (checkout / "pyproject.toml").write_text(PROJECT)
    (checkout / "kvdb/backend.py").write_text(BACKEND)
    before = sorted(checkout.rglob("*"))
    wheel = read_source(str(checkout), checkout).wheel()
    assert wheel.name == "kvdb_raft-1.2.3-py3-none-any.whl"
    assert b"stale" not in wheel.data
    assert sorted(checkout.rglob("*")) == before


def test_without_a_builder_the_error_says_what_is_missing(checkout, monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: None)
    monkeypatch.setenv("PATH", str(checkout))
    with pytest.raises(DeployError, match=r"name a wheel.*none of pip, uv"):
        read_source(str(checkout), checkout).wheel()


@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_a_git_url_gives_the_files_of_its_revision(checkout):
    git = ["git", "-C", checkout, "-c", "user.name=x", "-c", "user.email=x@example.org"]
    for command in ("init", "add .", "commit -m first", "tag v1"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
    tagged = read_source(str(checkout), checkout)
    (checkout / "pyproject.toml").write_text("changed")
    assert read_source(f"git+{checkout.as_uri()}@v1", checkout) == tagged


@pytest.mark.parametrize("source", ["kvdb", "kvdb-raft", "kvdb-raft==0.3.0", "."])
def test_a_name_is_never_passed_to_pip(tmp_path, source):
    with pytest.raises(DeployError, match="--source"):
        read_source(source, tmp_path)


@pytest.mark.parametrize(
    "source",
    [
        "git+https://SECRET@git.invalid/kvdb@v1",
        "git+https://ann:SECRET@git.invalid:8443/kvdb",
        "git+https://ann:SECRET@SECRET@git.invalid/kvdb",
        "git+https://ann:SECRET/SECRET@git.invalid/kvdb@v1",
        "git+https://SECRET@[git.invalid/kvdb",
        "git+https://git.invalid/kvdb?token=SECRET",
        "git+ssh://ann:SECRET@git.invalid/kvdb",
        "/home/ann/https:/SECRET@git.invalid/kvdb",
    ],
)
def test_a_token_is_never_printed(tmp_path, monkeypatch, source):
    (tmp_path / "git").write_text('#!/bin/sh\necho "fatal: $*" >&2; exit 1')
    (tmp_path / "git").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(DeployError, match=r"git\.invalid") as caught:
        read_source(source, tmp_path)
    assert "SECRET" not in f"{caught.value} {shown(source)}"


@pytest.mark.parametrize(
    "source", ["git+https://host:8443/kvdb@v1", "git+ssh://git@host/kvdb", "/a@b/kvdb"]
)
def test_a_source_without_a_token_is_printed_whole(source):
    assert shown(source) == source
