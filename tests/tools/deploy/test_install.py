"""Installing a machine's directory, on a machine that only records the commands."""

import os
import shutil
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from kvdb.core.wal.aside import NEW_CLUSTER_FILE
from kvdb.server.config.options import Options
from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import create_cluster
from kvdb.tools.deploy.apply.installed import Installed
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Installer
from kvdb.tools.deploy.record import read_toml
from kvdb.tools.deploy.templates import (
    UNIT_FILES,
    backup_directory,
    unit_text,
    written_directories,
)
from tests.support import ROOT
from tests.support.age_keys import new_key
from tests.tools.deploy.fake_system import FakeSystem


@pytest.fixture
def system(tmp_path):
    return FakeSystem(tmp_path / "root")


@pytest.fixture
def source(admin):
    return admin.machine_path(admin.record.machines[0])


def test_the_first_installation(system, source):
    system.install(source)
    options = Options()
    options.parseOptions(["--config", str(system.root / "etc/kvdb/kvdb.toml")])
    settings = options.settings()
    assert settings.data_dir == "/var/lib/kvdb/data"
    assert settings.peer_tls.client_cert_auth
    for path in (*settings.tls.paths, *settings.peer_tls.paths):
        mode = (system.root / path[1:]).stat().st_mode & 0o777
        assert mode == (0o600 if path.endswith(".key") else 0o644)
    unit = (system.root / "etc/systemd/system/kvdb.service").read_text()
    assert 'ExecStart="/srv/my kvdb/bin/kvdb" --config' in unit
    assert system.commands[-1] == "systemctl restart kvdb.service"


@pytest.mark.parametrize("directory", ["/var/lib/kvdb/data", "/srv/kvdb/data"])
def test_only_a_first_installation_may_found_a_cluster(
    admin, system, source, directory
):
    options = admin.record.options | {"data-dir": directory}
    admin.change(evolve(admin.record, options=options))
    admin.refresh()
    system.install(source)
    file = system.root / directory[1:] / NEW_CLUSTER_FILE
    assert read_toml(file)["cluster"] == admin.record.founders
    file.unlink()
    system.install(source, update=True)
    assert not file.exists()


def test_a_renewal_keeps_edits_and_does_not_restart(admin, system, source):
    system.install(source)
    etc = system.root / "etc/kvdb"
    (etc / "kvdb.toml").write_text("# edited")
    admin.renew(5)
    system.install(source)
    assert (etc / "kvdb.toml").read_text() == "# edited"
    assert (etc / "member.key").read_text() == (source / "member.key").read_text()
    assert system.commands[-1] == "systemctl kill --signal=HUP kvdb.service"


def test_a_replacement_moves_the_data_aside_once(admin, system, source):
    system.install(source)
    state = system.root / "var/lib/kvdb"
    (state / "data" / NEW_CLUSTER_FILE).rename(state / "data/old")
    first, *others = admin.record.founders
    admin.add_machine(4, first, others)
    with pytest.raises(DeployError, match="add --replace"):
        system.install(source)
    system.install(source, replace=True)
    assert "systemctl stop kvdb.service" in system.commands
    assert read_toml(system.root / "etc/kvdb/kvdb.toml")["join"] is True
    (state / "data/new").mkdir(parents=True)
    system.install(source, replace=True)
    assert sorted(one.name for one in state.glob("*/*")) == ["new", "old"]
    assert os.listdir(state / "data") == ["new"]


def test_a_name_that_is_a_loopback_address_here(admin, system):
    system.addresses = ["127.0.1.1"]
    system.install(admin.machine_path(admin.record.machines[2]))
    config = read_toml(system.root / "etc/kvdb/kvdb.toml")
    assert config["listen-host"] == config["listen-peer-host"] == "0.0.0.0"


def test_an_address_for_clients_leaves_the_peer_port_reachable(admin, system, source):
    def update(**more):
        admin.change(evolve(admin.record, options={"listen-host": "10.1.1.1"} | more))
        admin.refresh()
        system.install(source, update=True)

    def addresses():
        return [read_toml(config).get(n) for n in ("listen-host", "listen-peer-host")]

    system.addresses = ["127.0.1.1"]
    config = system.root / "etc/kvdb/kvdb.toml"
    update()
    assert addresses() == ["10.1.1.1", "0.0.0.0"]
    update(history=2)  # which would be refused if the added line counted as an edit
    config.write_text(config.read_text() + "tick = 50\n")
    Installer(source, system, "/bin", datetime.now(UTC), print).revert()
    assert addresses() == ["10.1.1.1", "0.0.0.0"]


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("is_root", False, "requires root.* --config kvdb.toml$"),
        ("has_systemd", False, "systemd is not available.* --config kvdb.toml$"),
        ("addresses", [], "not an address of this machine"),
    ],
)
def test_an_unsuitable_machine_is_not_changed(system, source, name, value, reason):
    setattr(system, name, value)
    with pytest.raises(DeployError, match=reason):
        system.install(source)
    assert not (system.root / "etc/kvdb").exists()
    assert system.user_ids("kvdb") is None


@pytest.mark.parametrize("name", ["member.key", "ca.crt", "kvdb.toml", "machine.toml"])
def test_a_truncated_copy_is_refused(system, source, name):
    text = (source / name).read_text()
    (source / name).write_text(text[: 100 if name.endswith("toml") else 50])
    with pytest.raises(DeployError, match=name):
        system.install(source)
    assert not (system.root / "etc/kvdb").exists()


def test_the_sandbox_does_not_hide_the_installation():
    assert "ProtectHome=read-only" in unit_text("kvdb.service", "/home/ann/bin")
    assert "PrivateTmp=no" in unit_text("kvdb.service", "/opt/bin", ["/tmp/python"])


@pytest.mark.parametrize("name", UNIT_FILES)
def test_the_units_differ_from_the_examples_only_in_where_files_are(name):
    def settings(text):
        skipped = ("#", "Description=", "Environment")
        return [one for one in text.splitlines() if one and not one.startswith(skipped)]

    example = (ROOT / "examples" / name.replace("kvdb.", "kvdb@.")).read_text()
    example = example.replace("%i.toml", "kvdb.toml").replace("/%i", "")
    assert settings(unit_text(name, "/opt/kvdb/bin")) == settings(example)


@pytest.mark.slow
@pytest.mark.skipif(
    shutil.which("systemd-analyze") is None, reason="systemd is not installed"
)
def test_systemd_accepts_the_units(tmp_path):
    programs = tmp_path / "100% kvdb"
    programs.mkdir()
    for name in ("kvdb", "kvdbctl"):
        (programs / name).symlink_to(shutil.which("true"))
    for name in UNIT_FILES:
        (tmp_path / name).write_text(unit_text(name, str(programs)))
    units = [tmp_path / name for name in UNIT_FILES]
    command = ["systemd-analyze", "verify", "--man=no", *units]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert [line for line in done.stderr.splitlines() if "kvdb" in line] == []


def test_the_files_of_a_member_that_was_set_up_by_hand_stay(system, source):
    etc = system.root / "etc/kvdb"
    etc.mkdir()
    (etc / "member.key").write_text("mine")
    with pytest.raises(DeployError, match="add --replace"):
        system.install(source)
    system.install(source, replace=True)
    assert [one.read_text() for one in etc.glob("member.key.old-*")] == ["mine"]


def test_data_of_unknown_origin_is_used_only_on_request(system, source):
    data = system.root / "var/lib/kvdb/data"
    (data / "log/entries").mkdir(parents=True)
    with pytest.raises(DeployError, match=r"--replace.*--keep-data"):
        system.install(source)
    assert not (system.root / "etc/kvdb").exists()
    system.install(source, keep_data=True)
    assert os.listdir(data) == ["log"]


def test_another_machines_directory_gets_no_advice_to_replace(admin, system, source):
    system.install(source)
    system.addresses = []
    with pytest.raises(DeployError, match="not an address of this machine"):
        system.install(admin.machine_path(admin.record.machines[1]))


def test_a_copy_from_before_a_rotation_does_not_bring_the_old_ca_back(
    admin, system, source, tmp_path
):
    admin.now += timedelta(minutes=1)
    copies = []
    for step in range(4):
        if step:
            rotation.advance(admin)
        copies.append(shutil.copytree(source, tmp_path / f"step-{step}"))
        system.install(source)
        if step:
            with pytest.raises(DeployError, match="from before the last change"):
                system.install(copies[0])
    with pytest.raises(DeployError, match="from before the last change"):
        system.install(copies[2])


def test_the_last_step_of_a_forced_rotation_can_be_installed_alone(
    admin, system, source
):
    system.install(source)
    for _ in range(3):
        rotation.advance(admin)
    system.install(source)
    installed = (system.root / "etc/kvdb/ca.crt").read_text()
    assert installed == admin.authority().certificate_pem


@pytest.mark.parametrize("url", ["https://10.0.0.1:22379", "https://10.0.0.9:12379"])
def test_a_moved_member_keeps_its_data_and_its_options(admin, system, source, url):
    system.install(source)
    config = system.root / "etc/kvdb/kvdb.toml"
    config.write_text(config.read_text() + "history = 7\n")
    (system.root / "var/lib/kvdb/data/log/entries").mkdir(parents=True)
    first, *others = admin.record.founders
    moved = admin.move_machine(first, url, others)
    system.install(admin.machine_path(moved), keep_data=True)
    options = read_toml(config)
    assert (options["peer-url"], options["history"]) == (url, 7)
    assert options["advertise-client-url"] == f"https://{moved.host}:12380"
    assert (system.root / "var/lib/kvdb/data/log").is_dir()
    assert system.commands[-1] == "systemctl restart kvdb.service"


def test_systemd_can_reload_the_member():
    assert "\nExecReload=" in unit_text("kvdb.service", "/opt/kvdb/bin")


def test_a_backup_directory_is_created_and_writable_for_the_member(system, source):
    with (source / "kvdb.toml").open("a") as config:
        config.write('backup-url = "file:///home/all%20backups/100%25"\n')
    system.install(source)
    assert (system.root / "home/all backups/100%").stat().st_mode & 0o777 == 0o700
    unit = (system.root / "etc/systemd/system/kvdb.service").read_text()
    assert '\nReadWritePaths="-/home/all backups/100%%"\n' in unit
    assert "ProtectHome=read-only" in unit


@pytest.mark.parametrize("url", ["backups", "/a/../b", '/a"b', "ftp://host/a", ""])
def test_a_backup_url_that_the_service_cannot_use_is_refused(url):
    with pytest.raises(DeployError, match="backup-url: "):
        backup_directory(url)


def test_the_backup_url_of_a_new_cluster_reaches_its_members(tmp_path, record):
    record = evolve(record, backup_url="/mnt/backups")
    admin = create_cluster(tmp_path / "backed-up", record, datetime.now(UTC))
    assert admin.record == record
    for machine in record.machines:
        config = read_toml(admin.machine_path(machine) / "kvdb.toml")
        assert config["backup-url"] == "/mnt/backups"


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        ("audit $HOME's.log", []),
        ("/var/lib/kvdb/it's/audit.log", []),
        ("/var/log/kvdb/it's.log", ["/var/log/kvdb"]),
    ],
)
def test_only_directories_that_the_unit_names_are_restricted(log, expected):
    assert written_directories({"audit-log": log}) == expected
    with pytest.raises(DeployError, match="audit-log: a service cannot use"):
        written_directories({"audit-log": "/var/log/it's/audit.log"})


def test_the_unit_may_write_where_the_options_say(admin, system, source):
    system.install(source)
    options = {
        "data-dir": "/mnt/my disk",
        "backup-url": "/var/tmp/backups",
        "audit-log": "/var/log/audit.log",
        "listen-metrics-urls": ["unix:///run/kvdb/metrics"],
    }
    admin.change(evolve(admin.record, options=options))
    admin.refresh()
    system.install(source, update=True)
    unit = (system.root / "etc/systemd/system/kvdb.service").read_text().splitlines()
    for path in ("/mnt/my disk", "/var/tmp/backups", "/var/log"):
        assert f'ReadWritePaths="-{path}"' in unit
        assert (system.root / path[1:]).is_dir()
    assert {"PrivateTmp=no", 'RuntimeDirectory="kvdb"'} <= set(unit)


def test_an_update_loses_neither_data_nor_an_edited_option(admin, system, source):
    system.install(source)
    (system.root / "var/lib/kvdb/data/log/entries").mkdir(parents=True)
    admin.change(evolve(admin.record, options={"data-dir": "/mnt/kvdb"}))
    admin.refresh()
    with pytest.raises(DeployError, match="move that directory"):
        system.install(source, update=True)
    with (system.root / "etc/kvdb/kvdb.toml").open("a") as config:
        config.write("history = 7\n")
    with pytest.raises(DeployError, match="would be lost: history"):
        system.install(source, update=True)


def test_edits_of_the_units_survive_updates(system, source):
    def replace(path, old, new):
        path.write_text(path.read_text().replace(old, new))

    unit = system.root / "etc/systemd/system/kvdb.service"
    replace(source / "kvdb.service", "=65536", "=99999")
    replace(source / "kvdb-backup.service", "%S/kvdb-backups", "/var/tmp/nightly")
    system.install(source)
    replace(unit, "ProtectClock=yes", "")
    replace(unit, '"/srv/my kvdb/bin/kvdb" --config', "/old/kvdb --tick 50 --config")
    for _ in range(2):
        system.install(source, update=True)
        text = unit.read_text()
        assert "=99999" in text and "=65536" not in text and "ProtectClock" not in text
        assert text.count("ExecStart=") == text.count('my kvdb/bin/kvdb" --tick') == 1
    assert "PrivateTmp=no" in unit.with_name("kvdb-backup.service").read_text()


@pytest.mark.slow
def test_the_nightly_job_follows_the_recipients(system, admin, source, tmp_path):
    old, new = (new_key(tmp_path / name).public for name in ("old", "new"))
    unit = system.root / "etc/systemd/system/kvdb-backup.service"
    for value, keys in (old, old), ([old, new], f"{old},{new}"), (False, ""):
        admin.change(evolve(admin.record, options={"backup-recipient": value}))
        admin.refresh()
        system.install(source, update=True)
        lines = [one for one in unit.read_text().splitlines() if "RECIPIENT" in one]
        assert lines == ([f"Environment=KVDB_BACKUP_RECIPIENT={keys}"] if keys else [])
        # In a directory that is made from the machines, the line would pin the key.
        files = {one.name: one.read_text() for one in system.root.glob("etc/**/*.*")}
        described = {"files": files, "version": "", "bin_dir": "", "is_running": True}
        described["has_managed_timer"] = False
        found = Installed.parse(admin.record.machines[0].host, described)
        assert "RECIPIENT" not in found.units(admin.record)[unit.name]


def test_no_key_stays_in_the_home_of_the_user_who_installs(system, source):
    copy = shutil.copytree(source, system.login_home() / source.name)
    for _ in range(2):
        system.install(copy)
        assert not list(copy.glob("*.key"))
    assert (system.root / "etc/kvdb/client.key").exists()


@pytest.mark.parametrize("address", ["10.0.0.1", "127.0.1.1"])
def test_going_back_keeps_the_edits_since_the_update(system, admin, source, address):
    def update(**options):
        admin.change(evolve(admin.record, options=options))
        admin.refresh()
        system.install(source, update=True)

    system.addresses = [address]
    config = system.root / "etc/kvdb/kvdb.toml"
    unit = system.root / "etc/systemd/system/kvdb.service"
    update(history=1, tick=50)
    before = read_toml(config)
    update(history=2, tick=50)
    config.write_text(config.read_text().replace("tick = 50", 'name = "edited"'))
    unit.write_text(unit.read_text().replace("[Service]", "[Service]\nNice=3"))
    said = []
    Installer(source, system, "/bin", datetime.now(UTC), said.append).revert()
    assert f"Reverted {config}: history: 2 -> 1." in said
    assert any(one.startswith("The member's program is /") for one in said)
    del before["tick"]
    assert read_toml(config) == before | {"name": "edited"}
    assert "Nice=3" in unit.read_text()


def test_going_back_undoes_the_edits_that_came_with_the_update(system, source):
    system.install(source)
    config = system.root / "etc/kvdb/kvdb.toml"
    before = config.read_text()
    with (source / "kvdb.toml").open("a") as file:
        file.write("history = 2\n")
    system.install(source, update=True)
    config.write_text(config.read_text() + "# A comment is no option.\n")
    Installer(source, system, "/bin", datetime.now(UTC), print).revert()
    assert config.read_text() == before
