"""The output of `kvdbctl init` and `kvdbctl cert` where no member runs."""

import json
import shlex
import sys
from datetime import UTC, datetime, timedelta

import pytest

from kvdb.tools.cli.main import StandardStreams, read
from kvdb.tools.deploy.administrator import create_cluster
from kvdb.tools.deploy.authority import issue_member, read_certificates
from kvdb.tools.deploy.probe import Probe


@pytest.fixture
def kvdbctl(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(*words):
        status = read(words, StandardStreams(None, None, sys.stderr, False))
        return status, *capsys.readouterr()

    return run


@pytest.mark.parametrize("directory", ["it's $(here)", "-r", "a:b"])
def test_printed_commands_survive_both_shells(kvdbctl, tmp_path, directory):
    options = [f"--output-dir={directory}", "--bin-dir=/my kvdb;/bin", "--json"]
    status, output, _ = kvdbctl("init", "[fd00::1]", *options)
    assert status == 0
    copy, install, put = map(shlex.split, json.loads(output)["commands"])
    assert (tmp_path / copy[2] / "kvdb.toml").is_file()
    assert not copy[2].startswith("-")
    assert ":" not in copy[2].partition("/")[0]
    assert copy[3] == "[fd00::1]:"
    assert install[:3] == ["ssh", "-t", "fd00::1"]
    remote = shlex.split(" ".join(install[3:]))
    assert remote == ["sudo", "/my kvdb;/bin/kvdbctl", "install", "kvdb-fd00__1"]
    assert (tmp_path / put[2] / "ca.key").is_file()


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["init", "a", "A"], "twice"),
        (["init", "a", "--port", "12379"], "must differ"),
        (["init", "a" * 64], "longer than 63"),
        (["install", "a", "--replace", "--keep-data"], "exclude each other"),
        (["init", "a", "--port", "443"], "from 1024"),
        (["init", "a", "--days", "0"], "from 1"),
        (["init", "a", "--listen-host", "x"], "not an IP address"),
        (["init", "a", "--bin-dir", "bin"], "absolute path"),
        (["init", "a", "--output-dir", "a\nb"], "cannot be shown"),
        (["init", "a", "--from-machines", "--days", "9"], "from the machines"),
        (["cert", "renew"], "needs the CA's key"),
        (["install", "missing"], "machine.toml is missing"),
    ],
)
def test_a_refusal_is_one_line_and_writes_nothing(kvdbctl, tmp_path, words, reason):
    status, output, errors = kvdbctl(*words)
    assert (status, output, errors.count("\n")) == (2, "", 1)
    assert reason in errors
    assert list(tmp_path.iterdir()) == []


def test_an_even_number_of_hosts_gets_a_warning(kvdbctl):
    status, _, errors = kvdbctl("init", "a", "b")
    assert status == 0
    assert "odd number" in errors


def test_a_certificate_that_ends_with_its_ca_gets_a_warning(kvdbctl):
    kvdbctl("init", "a", "--ca-days", "30")
    status, _, errors = kvdbctl("--profile", "kvdb-cluster/admin", "cert", "renew")
    assert status == 0
    assert "rotate-ca" in errors


@pytest.mark.parametrize(("options", "days"), [((), 3650), (("--days", "90"), 90)])
def test_certificates_last_as_long_as_their_ca_by_default(
    kvdbctl, tmp_path, options, days
):
    def assert_lives():
        found = [
            read_certificates(path)[0].not_valid_after_utc - datetime.now(UTC)
            for path in tmp_path.glob("kvdb-cluster/*/*.crt")
            if path.name != "ca.crt"
        ]
        assert {one.days + 1 for one in found} == {days}

    kvdbctl("init", "a", *options)
    assert_lives()
    for command in ("issue web", "renew", *["rotate-ca --force"] * 2):
        words = ("--profile", "kvdb-cluster/admin", "cert", *command.split())
        status, _, errors = kvdbctl(*words)
        assert (status, errors) == (0, "")
        assert_lives()


@pytest.mark.parametrize("flags", [(), ("--force",)])
def test_one_command_replaces_an_expired_ca(
    kvdbctl, tmp_path, record, monkeypatch, flags
):
    then = datetime.now(UTC) - timedelta(4000)
    admin = create_cluster(tmp_path / "old", record, then)
    admin.issue("web", 30, renew=False)
    used = issue_member(admin.authority(), "a", then, 30).certificate
    monkeypatch.setattr(Probe, "presented", lambda *_: used)
    cert = ("--profile", str(admin.path), "cert")
    assert kvdbctl(*cert, "list")[1].count('expired, see "cert rotate-ca"') == 4
    status, output, _ = kvdbctl(*cert, "rotate-ca", *flags)
    assert status == 0
    assert "Step 2 of 3" in output and "ca.crt to every client" in output
    assert "client-web" in output and "--clients-updated" not in output


def test_the_list_points_out_an_expired_certificate(kvdbctl, admin, monkeypatch):
    old = issue_member(admin.authority(), "a", datetime(2020, 1, 1, tzinfo=UTC), 1)
    monkeypatch.setattr(Probe, "presented", lambda *_: old.certificate)
    _, output, _ = kvdbctl("--profile", str(admin.path), "cert", "list")
    assert output.count('expired, see "cert renew"') == 3


@pytest.mark.parametrize("command", ["list", "renew"])
def test_a_client_that_expires_soon_is_mentioned(kvdbctl, admin, monkeypatch, command):
    admin.issue("soon", 5, renew=False)
    admin.issue("late", 300, renew=False)
    used = issue_member(admin.authority(), "a", admin.now, 300).certificate
    monkeypatch.setattr(Probe, "presented", lambda *_: used)
    status, output, errors = kvdbctl("--profile", str(admin.path), "cert", command)
    assert status == 0
    assert 'expires soon, see "cert issue soon --renew"' in output + errors
    assert "issue late" not in output + errors


@pytest.mark.parametrize("command", ["cert renew", "cert rotate-ca"])
def test_the_next_command_is_apply(kvdbctl, command):
    apply = "--profile kvdb-cluster/admin apply"
    assert f"{apply}\n" in kvdbctl("init", "a")[1]
    output = kvdbctl("--profile", "kvdb-cluster/admin", *command.split())[1]
    assert f"{apply} --no-upgrade\n" in output


def test_apply_accepts_json_after_its_name(kvdbctl):
    kvdbctl("init", "a")
    status, _, errors = kvdbctl("apply", "--write-only", "--json")
    assert status == 0
    assert "wrote the directories" in str(json.loads(errors))


def test_apply_finds_the_directory_from_init_unless_another_is_named(kvdbctl):
    kvdbctl("init", "a")
    assert kvdbctl("apply", "--write-only")[0] == 0
    other = ("--profile", "kvdb-cluster/kvdb-a")
    assert "administrator's directory" in kvdbctl(*other, "apply", "--write-only")[2]


def test_a_misspelt_option_is_refused_before_an_update(kvdbctl, tmp_path):
    (tmp_path / "kvdb.toml").write_text("histroy = 7\n")
    assert "the nearest is history" in kvdbctl("install", "--dry-run", ".")[2]
