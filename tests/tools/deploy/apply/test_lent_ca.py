"""The CAs that a machine trusts while it restores from S3."""

from base64 import b64encode
from pathlib import Path

import pytest

from kvdb.tools.deploy.apply.agent import Agent
from kvdb.tools.deploy.apply.restore import _secrets
from kvdb.tools.deploy.errors import DeployError
from tests.support.certificates import Authority


@pytest.mark.parametrize("login", [None, {"AWS_ACCESS_KEY_ID": "made-up"}])
@pytest.mark.parametrize("owners", [{"machine"}, {"operator"}, {"machine", "operator"}])
def test_the_cas_of_the_machine_and_of_the_operator_count(tmp_path, owners, login):
    program = tmp_path / "opt/kvdb/releases/1/bin/kvdbctl"
    for directory in (program.parent, tmp_path / "run", tmp_path / "etc/kvdb"):
        directory.mkdir(parents=True)
    program.write_text('#!/bin/sh\ncat "$AWS_CA_BUNDLE"\n')
    program.chmod(0o700)
    (tmp_path / "etc/kvdb/kvdb.env").write_text(f"AWS_CA_BUNDLE={tmp_path}/ca\n")
    cas = {one: Path(Authority(tmp_path / one).path).read_text() for one in owners}
    if "machine" in owners:
        (tmp_path / "ca").write_text(cas["machine"])
    lent = b64encode(cas.get("operator", "").encode()).decode() or None
    outcome = Agent(tmp_path).offline("1", [], variables=login, ca_bundle=lent)
    assert set(outcome["output"].split()) == set("".join(cas.values()).split())
    assert not list((tmp_path / "run").iterdir())


@pytest.mark.parametrize("name", ["missing", "text", ".", "~no-such-user/ca"])
def test_an_unusable_ca_file_stops_no_restore(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    Path("text").write_text("no certificate")
    missing, reports = {"AWS_CA_BUNDLE": name}, []
    login = {"AWS_ACCESS_KEY_ID": "made-up", "AWS_ENDPOINT_URL": "http://127.0.0.1:1"}
    assert _secrets("s3://b", login | missing, reports.append) == {"variables": login}
    assert "AWS_CA_BUNDLE is not used" in reports[0]
    (tmp_path / "run").mkdir()
    agent = Agent(tmp_path)
    monkeypatch.setattr(agent, "_environment", lambda: missing)
    monkeypatch.setattr(agent, "_capture", lambda _, used: (0, " ".join(used), ""))
    assert agent.offline("1", [], variables=login)["output"].split() == list(login)


def test_a_key_in_an_unknown_home_is_a_plain_error():
    with pytest.raises(DeployError, match="cannot be read"):
        _secrets("backup", {"KVDB_BACKUP_IDENTITY_FILE": "~no-such-user/key"}, print)
