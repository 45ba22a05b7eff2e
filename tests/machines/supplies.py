"""
Downloads and builds what the machines need, and keeps it for later runs.

    root/        stock Debian from debootstrap, which lacks even python3-venv
    released/    a layer over it, with the wheel of `RELEASE` installed in /opt/kvdb
    files/       what the machines see in /srv/files, since they have no route out:
      debian/      an apt repository with python3-venv
      git/         one with git
      next-python/ one with the Python of the next Debian
      wheels/      kvdb's dependencies for both Pythons, in place of PyPI
      released/    the wheel of `RELEASE`
      checkout/    its source
      current/     the wheel of the working tree, which each run builds again
      index/       a package index with that wheel, and with the same as a later version
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tomllib
from functools import partial
from itertools import product
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryDirectory

from kvdb import __version__
from tests.support import ROOT

RELEASE = "128b023"
"""
The commit of kvdb 0.12.0, from which clusters are upgraded.  After a change, delete
`build/machines`, whose supplies are made only once.
"""

NEXT_VERSION = "99.0.0"

SUITE, SUITE_PYTHON = "bookworm", "3.11"
NEXT_SUITE, NEXT_PYTHON = "trixie", "3.13"
PACKAGES = "systemd,systemd-sysv,dbus,openssh-server,sudo,python3"
FILES = "/srv/files"

_SOURCE_DIRECTORIES = ("kvdb", "twisted")
_SOURCE_FILES = ("pyproject.toml", "README.md", "LICENSE")

_INSTALL_RELEASE = f"""
apt-get update
apt-get install --yes python3-venv
python3 -m venv /opt/kvdb
/opt/kvdb/bin/pip install {FILES}/released/*.whl
"""


def run(*words, **options):
    """Run a program on this machine that must succeed, and return its output."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{words} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


class Supplies:
    """The supplies in `directory`."""

    def __init__(self, directory):
        self.root = directory / "root"
        self.released = directory / "released"
        self.files = directory / "files"

    def prepare_root(self):
        """Make what a stock machine needs to boot, unless it exists."""
        make_once(self.root, self._bootstrap)
        self.files.mkdir(exist_ok=True)

    def prepare_software(self):
        """Make what else is missing, and build the wheel of the working tree."""
        for name, *wanted in (
            ("debian", SUITE, ["python3-venv"]),
            ("git", SUITE, ["git"]),
            ("next-python", NEXT_SUITE, ["python3", "python3-venv"]),
        ):
            make_once(self.files / name, partial(self._download_packages, *wanted))
        make_once(self.files / "checkout", partial(check_out, RELEASE))
        make_once(self.files / "released", partial(_build_release, RELEASE))
        self._download_wheels()
        make_once(self.released, self._install_release)
        shutil.rmtree(self.files / "current", ignore_errors=True)
        make_once(self.files / "current", _build_working_tree)
        shutil.rmtree(self.files / "index", ignore_errors=True)
        shutil.copytree(self.files / "current", self.files / "index/kvdb-raft")
        _build_working_tree(self.files / "index/kvdb-raft", NEXT_VERSION)

    def _bootstrap(self, root):
        run("debootstrap", "--variant=minbase", f"--include={PACKAGES}", SUITE, root)
        (root / "etc/machine-id").write_text("")  # each machine chooses its own
        (root / "etc/resolv.conf").write_text("")
        (root / FILES.lstrip("/")).mkdir()
        (root / "etc/apt/sources.list").rename(root / "etc/apt/sources.list.online")
        (root / "etc/apt/sources.list").write_text(
            f"deb [trusted=yes] file:{FILES}/debian ./\n"
        )
        (root / "etc/pip.conf").write_text(
            f"[global]\nno-index = true\nfind-links = {FILES}/wheels\n"
        )

    def _download_packages(self, suite, packages, target):
        """Download `packages` with what the root lacks for them, and index them."""
        online = (self.root / "etc/apt/sources.list.online").read_text()
        with TemporaryDirectory() as lists, NamedTemporaryFile() as sources:
            Path(sources.name).write_text(online.replace(SUITE, suite))
            apt = (
                *("apt-get", "-o", f"Dir={self.root}"),
                *("-o", f"Dir::Etc::SourceList={sources.name}"),
                *("-o", f"Dir::State::Lists={lists}"),
                *("-o", f"Dir::Cache::Archives={target}"),
            )
            run(*apt, "update")
            only = ("--download-only", "--no-install-recommends")
            run(*apt, "install", "--yes", *only, *packages)
        (target / "Packages").write_text(
            "".join(
                f"{run('dpkg-deb', '--field', path)}Filename: ./{path.name}\n"
                f"Size: {path.stat().st_size}\n"
                f"SHA256: {hashlib.sha256(path.read_bytes()).hexdigest()}\n\n"
                for path in target.glob("*.deb")
            )
        )

    def _download_wheels(self):
        """Download the dependencies of both releases, if they have changed."""
        projects = (
            run("git", "show", f"{RELEASE}:pyproject.toml", cwd=ROOT),
            (ROOT / "pyproject.toml").read_text(),
        )
        for text, python in product(projects, (SUITE_PYTHON, NEXT_PYTHON)):
            download_wheels(text, python, self.files / "wheels")

    def _install_release(self, layer):
        with TemporaryDirectory(dir=layer.parent) as name:
            work, merged = Path(name, "work"), Path(name, "merged")
            work.mkdir()
            merged.mkdir()
            script = (
                'mount -t overlay overlay -o "$1" "$2"'
                f' && mount --bind -o ro "$3" "$2{FILES}"'
                ' && exec chroot "$2" sh -ec "$4"'
            )
            run(
                *("unshare", "--mount", "--net", "sh", "-c", script, "sh"),
                f"lowerdir={self.root},upperdir={layer},workdir={work}",
                *(merged, self.files, _INSTALL_RELEASE),
                env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
            )


def download_wheels(pyproject, python, wheels):
    """Download what the text `pyproject` requires, unless `wheels` already has it."""
    project = tomllib.loads(pyproject)
    extras = project["project"]["optional-dependencies"]
    needed = [
        *project["project"]["dependencies"],
        *project["build-system"]["requires"],
        *extras.get("age", ()),
        *extras.get("s3", ()),
    ]
    stamp = wheels / hashlib.sha256(f"{python} {needed}".encode()).hexdigest()
    if not stamp.exists():
        run(
            *(sys.executable, "-m", "pip", "download", "--dest", wheels),
            *("--only-binary=:all:", "--python-version", python, *needed),
        )
        stamp.touch()


def make_once(target, make):
    """Let `make` fill a directory, which becomes `target` only when it is complete."""
    if target.exists():
        return
    print(f"making {target}", flush=True)
    part = target.with_suffix(".part")
    if part.exists():
        # An interrupted debootstrap may have left /proc or /sys mounted there.
        run("rm", "-rf", "--one-file-system", part)
    part.mkdir(parents=True)
    make(part)
    part.rename(target)


def check_out(commit, target, more=()):
    """Write what a wheel of `commit` is built from, and its files named in `more`."""
    with NamedTemporaryFile() as archive:
        names = (*_SOURCE_DIRECTORIES, *_SOURCE_FILES, *more)
        run("git", "archive", "--output", archive.name, commit, *names, cwd=ROOT)
        run("tar", "-xf", archive.name, cwd=target)


def _build_release(commit, target):
    with TemporaryDirectory() as tree:
        check_out(commit, tree)
        _build_wheel(tree, target)


def _build_working_tree(target, version=__version__):
    # In place, setuptools would add the modules that an earlier build left in build/.
    with TemporaryDirectory() as tree:
        ignored = shutil.ignore_patterns("__pycache__")
        for name in _SOURCE_DIRECTORIES:
            shutil.copytree(ROOT / name, Path(tree, name), ignore=ignored)
        for name in _SOURCE_FILES:
            shutil.copy(ROOT / name, tree)
        module = Path(tree, "kvdb/common/version.py")
        module.write_text(
            module.read_text().replace(f'"{__version__}"', f'"{version}"')
        )
        _build_wheel(tree, target)


def _build_wheel(tree, target):
    # With fixed dates, equal sources give an equal wheel, which `apply` leaves alone.
    run(
        *(sys.executable, "-m", "build", "--wheel", "--outdir", target, tree),
        env=os.environ | {"SOURCE_DATE_EPOCH": "1000000000"},
    )
