"""`apply` with `source = "kvdbctl"`, which installs the running installation."""

import base64
import hashlib
import shutil

import pytest
from attrs import evolve
from click.testing import CliRunner

from kvdb.tools.cli.machines.apply import _source
from kvdb.tools.cli.machines.init import init
from kvdb.tools.deploy.apply import source
from kvdb.tools.deploy.apply.source import INSTALLED, read_source
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import read_record
from tests.tools.deploy.apply.site import hold, releases, set_options
from tests.tools.deploy.conftest import HOSTS

INFO = "kvdb_raft-2.0.dist-info"


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Replaces the running installation with one of the given release."""
    directory = tmp_path / "site-packages"
    monkeypatch.setattr(source, "_OWN_DIRECTORY", directory)

    def install(release, added=(), order=sorted, tag="py3-none-any"):
        shutil.rmtree(directory, ignore_errors=True)
        (directory / INFO).mkdir(parents=True)
        files = {"release": release, f"{INFO}/WHEEL": f"Tag: {tag}\n"}
        rows = [f"{INFO}/RECORD,,", "../../../bin/kvdb,,"]
        for name, text in (files | {f"{INFO}/{one}": one for one in added}).items():
            (directory / name).write_text(text)
            digest = base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest())
            rows.append(f"{name},sha256={digest.decode().rstrip('=')},{len(text)}")
        (directory / INFO / "RECORD").write_text("\n".join(order(rows)))
        return directory

    return install


def test_the_name_of_the_release_does_not_depend_on_the_installer(install, tmp_path):
    install("first", ["INSTALLER", "REQUESTED"])
    by_pip = read_source(INSTALLED, tmp_path).release_name()
    install("first", ["INSTALLER", "uv_cache.json", "direct_url.json"], reversed)
    assert read_source(INSTALLED, tmp_path).release_name() == by_pip
    install("second")
    assert read_source(INSTALLED, tmp_path).release_name() != by_pip


def test_a_compiled_installation_keeps_its_tags(install, tmp_path):
    install("first", tag="cp311-cp311-linux_x86_64")
    wheel = read_source(INSTALLED, tmp_path).wheel()
    assert wheel.name == "kvdb_raft-2.0-cp311-cp311-linux_x86_64.whl"


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda at: (at / "release").write_text("edited"), "release was changed"),
        (lambda at: (at / "release").unlink(), "release was deleted"),
        (lambda at: (at / INFO / "RECORD").unlink(), "RECORD is missing"),
        (lambda at: (at / INFO / "RECORD").write_text("a"), "RECORD was changed"),
        (lambda at: shutil.rmtree(at / INFO), "exactly one installed wheel"),
    ],
)
def test_a_changed_installation_is_refused(install, tmp_path, damage, message):
    damage(install("first"))
    with pytest.raises(DeployError, match=f"{message}.*install it again"):
        read_source(INSTALLED, tmp_path)


def test_a_checkout_named_kvdbctl_stays_a_checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "kvdbctl").touch()  # as the one file is named
    assert _source(None, "kvdbctl") == INSTALLED
    (tmp_path / "kvdbctl").unlink()
    (tmp_path / "kvdbctl/kvdb").mkdir(parents=True)
    (tmp_path / "kvdbctl/pyproject.toml").touch()
    assert _source(None, "kvdbctl") == str(tmp_path / "kvdbctl")
    assert read_source("kvdbctl", tmp_path).top == "sources"


def apply(site, **choices):
    site.apply(source=INSTALLED, **choices)
    return releases(site)


@pytest.mark.slow
def test_only_the_first_apply_and_a_named_source_choose_the_release(bare, install):
    install("first")
    assert apply(bare) == ["first"] * 3
    install("second")
    set_options(bare, history=7)
    assert apply(bare) == ["first"] * 3
    assert [options["history"] for _, options in bare.running()] == [7] * 3

    hold(bare, HOSTS[2])
    assert apply(bare, is_source_named=True) == ["second", "second", "first"]
    hold(bare)
    install("third")
    shutil.rmtree(bare.admin_path / "releases")
    assert apply(bare, no_upgrade=True) == ["second", "second", "first"]
    assert apply(bare) == ["second"] * 3
    assert bare.admin().record.source == INSTALLED


@pytest.mark.slow
def test_a_plain_apply_does_not_repeat_a_failed_upgrade(site, install):
    install("cannot start")
    with pytest.raises(DeployError, match="earlier installation runs again"):
        apply(site, is_source_named=True)
    assert (apply(site), site.restarts) == (["first"] * 3, [])


@pytest.mark.slow
def test_a_failed_upgrade_during_a_pause_leads_to_no_downgrade(site, install):
    hold(site, HOSTS[0])
    install("second")
    apply(site, is_source_named=True)
    install("cannot start")
    with pytest.raises(DeployError, match="earlier installation runs again"):
        apply(site, is_source_named=True)
    apply(site, no_upgrade=True)
    assert apply(site) == ["first", "second", "second"]


@pytest.mark.slow
def test_a_directory_without_a_recorded_release_downgrades_nothing(site, install):
    hold(site, HOSTS[0])
    install("second")
    apply(site, is_source_named=True)
    hold(site)
    install("third")
    site.admin().change(evolve(site.admin().record, release="", source=INSTALLED))
    assert apply(site, no_upgrade=True) == ["first", "second", "second"]
    assert apply(site) == ["second"] * 3


@pytest.mark.parametrize(
    ("options", "recorded"), [([], INSTALLED), (["--bin-dir=/opt/b"], "")]
)
def test_init_without_a_source_records_kvdbctl(
    options, recorded, tmp_path, monkeypatch
):
    monkeypatch.setattr("kvdb.tools.cli.machines.init.own_source", lambda: "")
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(init, ["db1", *options])
    assert read_record(tmp_path / "kvdb-cluster/admin/cluster.toml").source == recorded
    assert ("scp " in result.output) == (not recorded), result.output
