"""Which release `apply` gives to simulated machines, and where it finds the wheel."""

import shutil
from pathlib import Path

import pytest
from attrs import evolve

from kvdb.tools.deploy.apply.releases import MAX_KEPT_WHEELS
from kvdb.tools.deploy.apply.source import read_source, with_login
from kvdb.tools.deploy.errors import DeployError
from tests.tools.deploy.apply.site import releases
from tests.tools.deploy.conftest import HOSTS

pytestmark = pytest.mark.slow


def test_a_renewal_after_a_failed_upgrade_upgrades_nothing(site):
    with pytest.raises(DeployError, match="earlier installation runs again"):
        site.apply("cannot start")
    site.admin().renew(500)
    site.apply("cannot start", no_upgrade=True)
    assert (site.restarts, releases(site)) == ([], ["first"] * 3)
    admin = site.admin()
    issued = admin.machine_path(admin.record.machines[0]) / "member.crt"
    assert (
        site.machines[HOSTS[0]].etc / "member.crt"
    ).read_text() == issued.read_text()


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_new_machine_gets_the_release_of_the_others_without_a_source(site, is_kept):
    admin, machine = site.admin(), site.machines[HOSTS[2]]
    if is_kept:
        for path in site.path.glob("*/opt/kvdb/releases/*/lib"):
            shutil.rmtree(path)
    else:
        shutil.rmtree(admin.path / "releases")
        admin.change(evolve(admin.record, release=""))
    machine.reinstall()
    machine.has_started = False
    shutil.rmtree(machine.root / "opt")
    admin.add_machine(4, admin.record.founders[2], admin.record.founders[:2])
    site.apply(None)
    assert (site.restarts, releases(site)) == ([HOSTS[2]], ["first"] * 3)
    [wheel] = admin.path.glob("releases/*/*.whl")
    assert wheel.parent.name == site.admin().record.release


def test_a_build_that_would_not_survive_a_restart_is_replaced(site):
    [programs] = site.machines[HOSTS[1]].root.glob("opt/kvdb/releases/*/bin")
    (programs / "broken").touch()
    site.apply("second", no_upgrade=True)
    assert (site.restarts, releases(site)) == ([HOSTS[1]], ["first"] * 3)
    assert (programs / "broken").exists()
    assert f"{programs.parent.name}.2/" in site.machines[HOSTS[1]].unit.read_text()
    site.apply()
    assert site.restarts == []


def test_new_dependencies_and_extras_are_installed_one_member_at_a_time(site):
    site.apply(None, rebuild=True)
    assert (len(site.restarts), site.fewest) == (3, 2)
    admin = site.admin()
    admin.change(evolve(admin.record, options={"backup-recipient": "age1"}))
    site.apply(None)
    lists = site.path.glob("*/opt/kvdb/releases/*.3/complete")
    assert [one.read_text() for one in lists] == ["age"] * 3
    assert len(list(site.path.glob("*/opt/kvdb/releases/*"))) == 2 * 3


def test_a_source_in_an_unknown_home_does_not_exist(tmp_path):
    with pytest.raises(DeployError, match="does not exist"):
        read_source("~no-such-user/kvdb", tmp_path)


def test_a_named_source_must_exist_and_old_wheels_are_deleted(site):
    with pytest.raises(DeployError, match=r"does not exist.*--source kvdbctl"):
        site.apply(None, is_source_named=True)
    for number in range(MAX_KEPT_WHEELS):
        (site.admin_path / f"releases/{number}").mkdir()
    site.apply()
    kept = [one.name for one in site.admin_path.glob("releases/*")]
    assert len(kept) == MAX_KEPT_WHEELS
    assert site.admin().record.release in kept


def test_a_broken_and_an_unreachable_machine_do_not_block_a_renewal(site):
    site.admin().renew(500)
    site.disconnect()
    (site.path / HOSTS[0] / "down").touch()
    [programs] = site.machines[HOSTS[1]].root.glob("opt/kvdb/releases/*/bin")
    (programs / "broken").touch()
    last = site.machines[HOSTS[2]].etc
    (last / "kvdb.env").write_bytes(b"SECRET=\xff\n")
    before = (last / "member.crt").read_text()
    with pytest.raises(DeployError, match=r"No module named.*cannot be reached"):
        site.apply(None)
    assert (last / "member.crt").read_text() != before


def break_python(machine):
    machine.running = None
    [programs] = machine.root.glob("opt/kvdb/releases/*/bin")
    (programs / "broken").touch()
    return programs.parent.name


def silence(site, host):
    site.disconnect()
    site.machines[host].running = None
    (site.path / host / "down").touch()


@pytest.mark.parametrize("is_silent", [True, False], ids=["dead", "reinstalled"])
def test_a_lost_machine_does_not_block_the_repair_of_another(site, is_silent):
    lost, broken, _ = site.machines.values()
    before, admin = site.running(), site.admin()
    broken.unit.write_text(broken.unit.read_text().replace("Sec=5\n", "Sec=6\n"))
    unit, build = broken.unit.read_text(), break_python(broken)
    if is_silent:
        silence(site, lost.host)
    else:
        lost.reinstall()
    admin.change(evolve(admin.record, options={"backup-recipient": "age1"}))
    with pytest.raises(DeployError, match=lost.host):
        site.apply("second")
    assert (site.restarts, site.running()) == ([broken.host], before[1:])
    assert broken.unit.read_text() == unit.replace(build, f"{build}.2")
    assert f"{build}.2/" in broken.unit.with_name("kvdb-backup.service").read_text()
    assert (broken.root / f"opt/kvdb/releases/{build}.2/complete").read_text() == ""
    assert len(list(site.path.glob("*/opt/kvdb/releases/*"))) == 3 + 1


@pytest.mark.parametrize("loss", ["emptied", "moved", "during the build"])
def test_no_member_starts_without_data_while_a_machine_is_silent(site, loss):
    lost, empty, stopped = site.machines.values()
    silence(site, lost.host)
    build, admin, stopped.running = break_python(empty), site.admin(), None
    if loss == "emptied":
        shutil.rmtree(empty.data / "log")
        (empty.data / "notes.txt").touch()
    elif loss == "moved":  # to where the installed options do not look yet
        admin.change(evolve(admin.record, options={"data-dir": "/var/lib/kvdb/new"}))
        empty.data.rename(empty.data.with_name("new"))
    site.restarts, rollout = [], site.rollout()
    rollout.plan()
    shutil.rmtree(empty.data, ignore_errors=True)
    with pytest.raises(DeployError, match="cannot be reached"):
        rollout.execute(False)
    assert (rollout.targets[0].action == "start") == (loss == "during the build")
    assert site.restarts == [stopped.host]
    assert f"{build}/" in empty.unit.read_text()


def test_a_member_without_a_wheel_does_not_block_the_start_of_another(site):
    lost, broken, stopped = site.machines.values()
    silence(site, lost.host)
    break_python(broken)
    stopped.running = None
    for path in (site.admin_path / "releases", *site.path.glob("*/opt/*/*/*/lib")):
        shutil.rmtree(path)
    with pytest.raises(DeployError, match=r"is neither in.*cannot be reached"):
        site.apply(None)
    assert site.restarts == [stopped.host]


def test_members_that_were_installed_by_hand_get_certificates_and_no_upgrade(bare):
    admin = bare.admin()
    for one in admin.record.machines:
        bare.machines[one.host].install(admin.machine_path(one))
    admin.renew(500)
    rollout = bare.rollout(no_upgrade=True)
    assert "installed by hand" in rollout.plan().notes[-1]
    assert [one.details for one in rollout.targets] == [
        ["install new certificates"]
    ] * 3


@pytest.mark.parametrize(
    "login",
    ["SECRET@git.invalid/k@v1", "a:SECRET@git.invalid/k@v1", "git.invalid/k@v1?SECRET"],
)
def test_a_token_is_kept_out_of_the_record(site, login):
    given, public = f"git+https://{login}", "git+https://git.invalid/k@v1"
    site.apply(source=given, no_upgrade=True)
    assert site.admin().record.source == public
    files = filter(Path.is_file, site.admin_path.parent.rglob("*"))
    [secret] = [one for one in files if b"SECRET" in one.read_bytes()]
    assert secret.suffix == ".key" and not secret.stat().st_mode & 0o077
    assert with_login(public, site.admin_path) == given
    assert "SECRET" not in with_login("git+https://other.invalid/k", site.admin_path)


def test_a_token_that_was_written_into_the_record_is_moved_out(site):
    old, public = "git+https://OLD@git.invalid/k", "git+https://git.invalid/k"
    admin = site.admin()
    admin.change(evolve(admin.record, source=old))
    [warning, _no_backup] = site.rollout(source=old, no_upgrade=True).plan().notes
    assert "has a token" in warning and "OLD" not in warning
    site.apply(source=old, no_upgrade=True)
    assert site.admin().record.source == public
    assert with_login(public, site.admin_path) == old


@pytest.mark.parametrize(
    ("tags", "ending"),
    [
        (["py3-none-any"], "py3-none-any"),
        (["cp311-cp311-linux_x86_64"], "cp311-cp311-linux_x86_64"),
        (["cp311-cp311-a_1", "cp311-cp311-b_2"], "cp311-cp311-a_1.b_2"),
    ],
)
def test_a_wheel_from_a_machine_keeps_its_tags(site, tags, ending):
    for info in site.path.glob("*/opt/kvdb/releases/*/lib/*/*/*.dist-info"):
        (info / "WHEEL").write_text("".join(f"Tag: {tag}\n" for tag in tags))
    shutil.rmtree(site.admin_path / "releases")
    site.apply(None, rebuild=True)
    [wheel] = site.admin_path.glob("releases/*/*.whl")
    assert wheel.name == f"kvdb_raft-1.0-{ending}.whl"


def test_a_compiled_wheel_for_a_replaced_python_leaves_a_way_out(site):
    [wheel] = site.admin_path.glob("releases/*/*.whl")
    wheel.rename(wheel.with_name("kvdb_raft-1.0-cp30-cp30-linux_x86_64.whl"))
    broken = site.machines[HOSTS[1]]
    break_python(broken)
    with pytest.raises(DeployError, match="return to plain Python"):
        site.apply(None, no_upgrade=True)
    site.apply("plain")
    assert releases(site) == ["plain"] * 3
    assert (site.restarts[0], site.fewest) == (broken.host, 2)
