"""Clusters that an earlier release runs, or whose files it has written."""

import json

import pytest
from attrs import evolve

from kvdb.server.config.options import Options
from kvdb.tools.deploy import templates
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import RECORD_FILE, read_toml, record_text
from tests.tools.deploy.apply.site import Machine, contents, releases, rename_release
from tests.tools.deploy.conftest import HOSTS

pytestmark = pytest.mark.slow


def assert_refused(site, version, **choices):
    before = contents(site)
    with pytest.raises(DeployError, match=rf"has kvdb {version}.* to 0\.12\.0"):
        site.apply("second", **choices)
    assert contents(site) == before
    assert site.restarts == []


def test_one_machine_before_0_11_0_stops_every_rollout(site):
    rename_release(site, "0.9.0", HOSTS[2:])  # which as text is above 0.11.0
    for choice in (
        *("is_source_named", "no_upgrade", "rebuild", "restart"),
        *("replace", "keep_data", "overwrite", "start_empty"),
    ):
        assert_refused(site, "0.9.0", **{choice: True})
    for machine in site.machines.values():
        machine.running = None
    assert_refused(site, "0.9.0")


@pytest.mark.parametrize("version", ["0.11.0", "0.100.0", "kvdb"])
def test_a_later_or_unknown_version_is_upgraded(site, version):
    rename_release(site, version)
    site.apply("second")
    assert releases(site) == ["second"] * 3


def test_an_old_member_that_only_the_others_can_name_is_refused(site, monkeypatch):
    respond = Machine.respond

    def with_version(machine, url, fields):
        status, body = respond(machine, url, fields)
        answer = json.loads(body)
        answer["members"][2]["version"] = "0.10.0"
        return status, json.dumps(answer).encode()

    monkeypatch.setattr(Machine, "respond", with_version)
    site.disconnect()
    (site.path / HOSTS[2] / "down").touch()
    assert_refused(site, "0.10.0")


def test_a_stopped_cluster_that_was_installed_by_hand_is_refused(bare, monkeypatch):
    admin, execute = bare.admin(), Machine.execute
    for one in admin.record.machines:
        bare.machines[one.host].install(admin.machine_path(one))
        bare.machines[one.host].running = None
    bare.rollout().plan()  # a kvdb that does not tell its version is no obstacle

    def with_version(machine, program, *words):
        if words == ("--version",):
            return "kvdb 0.3.0\n"
        return execute(machine, program, *words)

    monkeypatch.setattr(Machine, "execute", with_version)
    assert_refused(bare, "0.3.0")


def test_no_release_before_0_11_0_is_installed(site):
    wheel = site.path / "kvdb_raft-0.10.0-py3-none-any.whl"
    wheel.write_bytes(next(site.path.glob("*.whl")).read_bytes())
    with pytest.raises(DeployError, match=r"would run kvdb 0\.10\.0"):
        site.rollout(source=str(wheel), is_source_named=True).plan()


@pytest.mark.parametrize(
    ("fitted", "addresses"),
    [
        (False, ("10.1.1.1", None)),
        # Here the lines of `install` have overridden `host`, and peers depend on them.
        (True, ("0.0.0.0", "0.0.0.0")),
    ],
)
def test_options_that_only_0_12_0_accepts_are_converted(site, fitted, addresses):
    admin = site.admin()
    former = {"host": "10.1.1.1", "log-namespaces": "0.1.0"}
    record = evolve(admin.record, options=former)
    (admin.path / RECORD_FILE).write_text(record_text(record))
    for one in record.machines:
        machine, text = site.machines[one.host], templates.config_text(record, one)
        (admin.machine_path(one) / "kvdb.toml").write_text(text)
        if fitted:
            machine.addresses = ["127.0.1.1"]
            text += "\n# It is 127.0.1.1 here, so the member listens everywhere.\n"
            text += 'listen-host = "0.0.0.0"\nlisten-peer-host = "0.0.0.0"\n'
        (machine.etc / "kvdb.toml").write_text(text)

    # A failed upgrade returns to the file with which the earlier release has run.
    with pytest.raises(DeployError, match="runs again"):
        site.apply("cannot start")
    for machine in site.machines.values():
        assert former.items() <= read_toml(machine.etc / "kvdb.toml").items()

    for release in ("second", "first"):
        site.apply(release)
        assert releases(site) == [release] * 3
        for _, options in site.running():
            assert options.keys() <= Options({}).keys()
            assert (
                options["listen-host"],
                options.get("listen-peer-host"),
            ) == addresses
