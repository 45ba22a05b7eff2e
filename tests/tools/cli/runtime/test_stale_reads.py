"""kvdbctl on the last member that runs."""

import json

import pytest

from tests.support.shell import Shell


def lose_majority(shell):
    for node in (1, 2):
        shell.cluster.members[node].stop()


@pytest.fixture
def shell():
    shell = Shell()
    assert shell.run("put", "/k", "v")[0] == 0
    return shell


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("get /k", b"v"),
        ("get / --prefix", b"/k\tv\n"),
        ("list", b"/k\n"),
        ("list --count", b"1\n"),
        ("export", b'"key": "/k"'),
        ("snapshot save -", b"/k"),
    ],
)
def test_stale_data_is_read_only_on_request(shell, line, output):
    lose_majority(shell)
    assert shell.run(*line.split()) == (6, b"")
    assert "--stale" in shell.error
    status, printed = shell.run(*line.split(), "--stale")
    assert status == 0
    assert output in printed
    assert "possibly stale" in shell.error


def test_a_missing_key_is_marked_too(shell):
    assert shell.run("get", "/none", "--stale", "--json")[0] == 1
    assert json.loads(shell.error.splitlines()[0])["stale"] is True


def test_stale_backups_push_out_no_good_ones(shell, tmp_path):
    save = "snapshot", "save", str(tmp_path)
    good = shell.json(*save, "--keep", "2")["file"]
    lose_majority(shell)
    assert shell.run(*save, "--keep", "2", "--stale")[0] == 2
    for _ in range(2):
        saved = shell.json(*save, "--stale")
        assert saved["stale"] is True
        assert saved["file"].endswith(".stale.backup")
    shell.cluster.members[1].start()
    assert shell.json(*save, "--keep", "2")["deleted"] == []
    assert shell.json(*save, "--keep", "2")["deleted"] == [good]
