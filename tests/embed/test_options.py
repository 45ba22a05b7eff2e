"""Keyword arguments as a member's options."""

import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from kvdb.embed import StartError, start
from kvdb.embed.options import parse_options
from kvdb.embed.values import plain_options


def parse(environment=None, **options):
    return parse_options(plain_options("/data", options), environment or {})


def test_values_of_each_type():
    settings = parse(
        id=7,
        cluster={7: "http://a:1", 9: "http://b:1"},
        allowed_hosts=["a", "b"],
        access_file=Path("/etc/access.toml"),
        request_timeout=2.5,
        max_value_bytes=1e6,
        history=timedelta(hours=1),
        join=True,
        etcd_metrics=False,
        name=None,
    ).parsed.settings()
    assert settings.cluster == {7: "http://a:1", 9: "http://b:1"}
    assert (settings.node_id, settings.allowed_hosts) == (7, ["a", "b"])
    assert (settings.join, settings.etcd_metrics) == (True, False)
    assert settings.access_file == "/etc/access.toml"
    assert settings.max_value_bytes == 1_000_000
    assert (settings.node.request_timeout, settings.node.history_seconds) == (2.5, 3600)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"prot": 1}, "prot: unknown option; the nearest is port"),
        ({"port": True}, "port: requires a value, not True"),
        ({"port": -1}, "port: '-1' is not a number"),
        ({"id": 0}, "id: '0' is not a number"),
        ({"join": "no"}, "join: must be True or False"),
        ({"join": True}, "join: requires cluster"),
        ({"cert_file": "a"}, "cert_file and key_file: each requires the other"),
    ],
)
def test_an_error_names_the_keyword(options, message):
    with pytest.raises(StartError) as caught:
        parse(**options)
    assert str(caught.value).startswith(message)


def test_a_value_of_another_type_is_refused():
    with pytest.raises(TypeError, match="name: requires text"):
        parse(name=b"bytes")


def test_an_empty_data_directory_is_not_the_current_one():
    with pytest.raises(StartError, match="data_dir: must not be empty"):
        parse_options(plain_options("", {}), {})


def test_the_system_chooses_only_ports_that_no_source_names(tmp_path, monkeypatch):
    monkeypatch.setenv("KVDB_PORT", "5")
    default = parse(id=4)
    assert (default.parsed["port"], default.has_cluster) == (0, False)
    assert parse({"KVDB_PORT": "6"}).parsed["port"] == 6
    config = tmp_path / "kvdb.toml"
    config.write_text('port = 7\ncluster = ["http://a:1"]')
    configured = parse(config=config)
    assert (configured.parsed["port"], configured.has_cluster) == (7, True)


def test_the_application_imports_only_what_it_uses():
    script = """
import sys, kvdb
assert "kvdb.embed" not in sys.modules
kvdb.embed.start
assert not {"twisted", "attrs", "asyncio", "kvdb.server"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("timeout", "5"),
        ("timeout", timedelta(seconds=5)),
        ("timeout", -1),
        ("on_exit", 5),
    ],
)
def test_an_invalid_argument_of_start_is_named(tmp_path, name, value):
    with pytest.raises((TypeError, ValueError), match=f"^{name}: requires"):
        start(tmp_path, **{name: value})
