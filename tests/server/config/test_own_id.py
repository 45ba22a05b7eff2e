"""What `--peer-url`, `--id` and `--cluster` mean together."""

from pathlib import Path

import pytest
from twisted.python.usage import UsageError

from kvdb.embed.options import parse_options
from kvdb.embed.reports import StartError
from kvdb.server.preflight import StartupError, check
from tests.server.config.command_lines import THREE, settings

SECOND, OTHER = "http://127.0.0.1:2", "http://[::1]:9"


@pytest.mark.parametrize(
    "words, node_id, directory",
    [
        (f"--peer-url {OTHER}", 0, "kvdb-1"),
        (f"--peer-url {SECOND}/ --cluster {THREE}", 0, "kvdb-2"),
        (f"--peer-url {SECOND} --cluster {THREE} --id 2", 2, "kvdb-2"),
        (f"--peer-url {SECOND} --cluster {THREE} --join", 0, "kvdb-127.0.0.1-2"),
        (f"--peer-url {OTHER} --cluster {THREE} --join", 0, "kvdb-__1-9"),
        (f"--peer-url {OTHER} --cluster {THREE} --join --id 8", 8, "kvdb-8"),
    ],
)
def test_id_and_default_directory(tmp_path, monkeypatch, words, node_id, directory):
    monkeypatch.chdir(tmp_path)
    found = settings(*words.split())
    assert (found.node_id, Path(found.data_dir).name) == (node_id, directory)
    assert found.peer_url == words.split()[1].rstrip("/")


def test_the_default_directory_stays_without_join(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    words = ["--peer-url", SECOND, "--cluster", THREE]
    joined = settings(*words, "--join").data_dir
    Path(joined).mkdir(parents=True)
    assert settings(*words).data_dir == joined


@pytest.mark.parametrize(
    "words, message",
    [
        ("--peer-url db1", "--peer-url: .* is not http://host:port"),
        ("--peer-url https://db1:1 --join", "--peer-cert-file: required"),
        (f"--peer-url {SECOND} --id 1", "member 1 is at http://127.0.0.1:1"),
        (f"--peer-url {OTHER} --id 4", "--id: 4 is not in --cluster"),
        ("--peer-url https://127.0.0.1:2", f"is {SECOND} in --cluster"),
    ],
)
def test_contradictions(words, message):
    with pytest.raises(UsageError, match=message):
        settings("--cluster", THREE, *words.split())


def test_a_new_member_must_be_listed_or_join(tmp_path):
    directory = tmp_path / "new"
    found = settings("--peer-url", OTHER, "--cluster", THREE, f"--data-dir={directory}")
    with pytest.raises(StartupError, match=r"is not in --cluster.* use --join"):
        check(found)
    assert not directory.exists()


def test_an_embedded_member_cannot_wait_for_its_id():
    assert parse_options({"peer_url": OTHER}, {}).parsed["cluster"] == {1: OTHER}
    with pytest.raises(StartError, match="join: requires id"):
        parse_options({"peer_url": OTHER, "cluster": THREE, "join": True}, {})
