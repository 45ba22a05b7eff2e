"""
`kvdbctl` as one file, against a member with TLS and accounts.

`ONE_FILE_PYTHON` names the interpreter, and `RELEASE` the directory of a built file.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

import kvdb.embed
from kvdb.tools.cli.commands import SECTIONS
from scripts.one_file.build import DISTRIBUTIONS, build
from tests.support import ROOT
from tests.support.processes import PATIENCE

PYTHON = os.environ.get("ONE_FILE_PYTHON", sys.executable)
NEEDS_ALL = "needs the full installation"


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    if release := os.environ.get("RELEASE"):
        return Path(release, "kvdbctl").resolve()
    build(path := tmp_path_factory.mktemp("built") / "kvdbctl")
    return path


class OneFile:
    """Runs the file without a home, beside packages that must not be imported."""

    def __init__(self, file, directory):
        self.file = file
        for name in ("attr", "click", "cryptography", "kvdb", "rocksdict", "zope"):
            (directory / f"{name}.py").write_text("raise SystemExit('a stranger')")
        self.environment = {
            "HOME": "/nonexistent",
            "PATH": "/usr/bin:/bin",
            "PYTHONPATH": str(directory),
            "KVDB_PROFILE": str(directory / "profile.toml"),
        }

    def __call__(self, *words, status=0, given="", file=None, **variables):
        done = subprocess.run(
            [PYTHON, file or self.file, *map(str, words)],
            env=self.environment | variables,
            input=given,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        return done.stderr if status else done.stdout


@pytest.fixture(scope="module")
def ctl(file, tmp_path_factory):
    here = tmp_path_factory.mktemp("member")
    script = ["sh", ROOT / "scripts/certificates.sh", here, "127.0.0.1"]
    subprocess.run(script, check=True, capture_output=True)
    ca, cert, key = (here / n for n in ("ca.crt", "127.0.0.1.crt", "127.0.0.1.key"))
    with kvdb.embed.start(here / "data", cert_file=cert, key_file=key) as member:
        settings = {"endpoints": [member.url], "cacert": ca, "cert": cert, "key": key}
        lines = [f"{k} = {json.dumps(v, default=str)}" for k, v in settings.items()]
        (here / "profile.toml").write_text("\n".join(lines))
        run = OneFile(file, here)
        run.url = member.url
        run("user", "add", "root", given="secret\n")
        run("user", "grant-role", "root", "root")
        run("auth", "enable")
        run.environment |= {"KVDB_USER": "root", "KVDB_PASSWORD": "secret"}
        yield run


def test_it_has_licences_and_no_extension(file):
    with ZipFile(file) as archive:
        others = [
            one
            for one in archive.namelist()
            if not one.endswith((".py", ".pyc", ".json"))
        ]
    assert all(one.startswith("licenses/") for one in others)
    assert len({one.split("/")[1] for one in others}) == len(DISTRIBUTIONS) + 1


def test_every_command_for_a_cluster_loads(ctl):
    names = " ".join(SECTIONS[one] for one in ("Keys", "Cluster", "Access")).split()
    helps = ctl("shell", given="".join(f"{name} --help\n" for name in names))
    assert helps.count("Usage: ") == len(names)


def test_keys_and_the_state_of_the_cluster(ctl):
    ctl("put", "/greeting", "hello")
    assert ctl("get", "/greeting").strip() == "hello"
    assert "hello" in ctl("watch", "/greeting", "--since", 1, "--count", 1)
    assert "leader" in ctl("status")
    assert NEEDS_ALL not in ctl("member", "remove", 7, status=1)
    assert json.loads(ctl("status", "--check", "--json")) == {"findings": []}


def test_a_command_follows_a_prefix(ctl):
    ctl("put", "/followed/a", "1")
    printed = ctl("watch", "/followed/", "--exec", "cat >&2; kill $PPID", status=143)
    assert json.loads(printed) == {"a": "1"}


def test_a_wrong_host_name(ctl):
    url = ctl.url.replace("127.0.0.1", "127.1")
    assert "for another host name" in ctl("--endpoints", url, "get", "/k", status=6)


def test_a_wildcard_needs_nothing_outside_the_file(file):
    program = "from kvdb.common.certificates import valid_for as is_valid;"
    program += "assert is_valid([('DNS', '*.kvdb.test')], 'db.kvdb.test')"
    subprocess.run([PYTHON, "-SPc", program], env={"PYTHONPATH": file}, check=True)


def test_a_command_gets_nothing_of_the_file(ctl):
    ctl("put", "/env/COLOUR", "blue")
    lines = ctl("run", "--env", "/env/", "--register", "/up=1", "--", "env").split()
    assert dict(one.split("=") for one in lines) == ctl.environment | {"COLOUR": "blue"}
    assert str(ctl.file) not in ctl("lock", "/l", "--", "ls", "-l", "/proc/self/fd")
    assert ctl("lock", "/l", "--", PYTHON, ctl.file, "owner", "/l")


def test_it_outlasts_its_replacement(ctl, tmp_path):
    copy = shutil.copy(ctl.file, tmp_path)
    assert "leader" in ctl(
        "shell", given=f"lock /l -- cp /bin/sh {copy}\nstatus\n", file=copy
    )


@pytest.mark.parametrize("text", ["a: {b: c?d}\n", "a: b\t# c\n"])
def test_yaml_that_only_libyaml_reads_is_refused_with_a_remedy(ctl, tmp_path, text):
    (tmp_path / "a.yaml").write_text(text)
    assert "tabs with spaces and quote" in ctl("import", tmp_path / "a.yaml", status=4)


def test_import_and_export(ctl, tmp_path):
    (tmp_path / "a.yaml").write_text("b: from yaml\n")
    ctl("import", tmp_path / "a.yaml", "--dest-prefix", "/in/")
    ctl("import", tmp_path, "--dest-prefix", "/in/")
    exported = ctl("export", "/in/")
    ctl("delete", "/in/b")
    ctl("import", "-", given=exported)
    assert ctl("list", "/in/").split() == ["/in/a.yaml", "/in/b"]


@pytest.mark.parametrize(
    "command",
    ["init db1", "fsck {}", "import {}", "export --from {}", "snapshot save -"],
)
def test_what_needs_the_full_installation_says_so(ctl, tmp_path, command):
    (backup := tmp_path / "today.backup").write_bytes(b"kvdbbkup" + bytes(99))
    *notes, line = ctl(*command.format(backup).split(), status=2).splitlines()
    assert NEEDS_ALL in line
    assert len(notes) == command.startswith("import")  # which names the format
