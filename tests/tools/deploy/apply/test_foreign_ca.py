"""A CA that someone has added to `admin/ca.crt`."""

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.authority import new_authority
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.rotation import Step
from tests.support.certificates import Authority
from tests.tools.deploy.clones import clone

REFUSAL = "not this cluster's.*Use your own certificates"
WRITERS = {
    "refresh": lambda admin: admin.refresh(),
    "renew": lambda admin: admin.renew(30),
    "issue": lambda admin: admin.issue("web", 30, renew=False),
    "add": lambda admin: admin.check_new_member("https://10.0.0.9:12379", []),
    "rotate": rotation.advance,
}


@pytest.fixture
def foreign(tmp_path):
    return Path(Authority(tmp_path / "foreign").path).read_text()


def add(directories, text, is_first=False):
    for path in (one / "ca.crt" for one in directories):
        old = path.read_text()
        path.write_text(text + old if is_first else old + text)


def directories(admin):
    return [admin.path, *map(admin.machine_path, admin.record.machines)]


def installed(site):
    return [one.etc for one in site.machines.values()]


def trusting(places, text):
    return [one for one in places if text in (one / "ca.crt").read_text()]


def contents(admin):
    return {p: p.is_file() and p.read_bytes() for p in admin.path.parent.rglob("*")}


@pytest.mark.slow
def test_apply_installs_no_added_ca(site, foreign):
    admin = site.admin()
    # Only the machines count, and not what an earlier release has written for them.
    for places in (directories(admin)[:1], directories(admin)[1:], installed(site)[:1]):
        add(places, foreign)
        before = trusting(installed(site), foreign), contents(admin)
        with pytest.raises((DeployError, OSError)) as caught:
            site.apply()
        assert trusting(installed(site), foreign) == before[0]
        assert contents(admin) == before[1]
        caught.match(REFUSAL)
    with pytest.raises(DeployError, match=REFUSAL):
        site.rollout().survey()  # with which a restore and a recovery begin


@pytest.mark.slow
@pytest.mark.parametrize("way", ["delete", "rotate"])
def test_a_ca_that_the_machines_trust_gets_a_warning_until_removed(site, foreign, way):
    places = [*directories(site.admin()), *installed(site)]
    add(places, foreign)
    rollout = site.rollout()
    plan = rollout.plan()
    assert sum("not this cluster's" in one for one in plan.notes) == 1
    assert not plan.steps
    assert rollout.execute(False) == ""
    if way == "delete":
        for path in (one / "ca.crt" for one in (site.admin_path, *installed(site))):
            path.write_text(path.read_text().replace(foreign, ""))
    else:
        assert rotation.advance(site.admin()) is Step.TRUST
    assert site.apply() == ""
    assert rotation.current_step(site.admin()) is Step.NONE
    assert not trusting(places, foreign)


@pytest.mark.parametrize("steps", range(4))
@pytest.mark.parametrize("is_first", [False, True])
def test_no_command_copies_the_ca_of_another_cluster(admin, is_first, steps):
    for _ in range(steps):
        rotation.advance(admin)
    add([admin.path], new_authority(admin.now, 30).certificate_pem, is_first)
    before = contents(admin)
    for write in WRITERS.values():
        with pytest.raises(DeployError, match=REFUSAL):
            write(admin)
    assert contents(admin) == before
    assert rotation.current_step(admin) == steps


def test_a_ca_in_the_form_that_only_openssl_reads_is_refused(admin, foreign):
    add([admin.path], foreign.replace(" CERTIFICATE-", " TRUSTED CERTIFICATE-"))
    with pytest.raises(DeployError, match="TRUSTED CERTIFICATE"):
        admin.refresh()


@pytest.mark.parametrize("is_first", [False, True])
def test_a_ca_that_the_directories_have_gets_one_warning(admin, foreign, is_first):
    add(directories(admin), foreign, is_first)
    assert rotation.current_step(admin) is Step.NONE
    for write in WRITERS.values():
        write(admin)
    assert len(admin.notes) == 1
    assert "/etc/kvdb/ca.crt" in admin.notes[0]


@pytest.mark.parametrize("steps", [1, 2])
def test_a_clone_without_the_files_of_a_rotation_knows_its_step(admin, steps):
    later = Administrator(admin.path, admin.now + timedelta(hours=1))
    for _ in range(steps):
        rotation.advance(later)
    other = Administrator(clone(admin.path), datetime.now(UTC))
    other.refresh()
    assert (rotation.current_step(other), other.notes) == (steps, [])
    if steps == 1:
        with pytest.raises(DeployError, match=r"new-ca\.pem is missing"):
            rotation.advance(other)


def test_a_rotation_goes_on_after_each_of_its_writes(admin, tmp_path, monkeypatch):
    write, copies = rotation.write_file, []

    def write_and_copy(*arguments):
        write(*arguments)
        copies.append(shutil.copytree(admin.path.parent, tmp_path / str(len(copies))))

    with monkeypatch.context() as patch:
        patch.setattr(rotation, "write_file", write_and_copy)
        while rotation.advance(admin):
            pass
    assert len(copies) == 5
    for copy in copies:
        other = Administrator(copy / "admin", admin.now)
        other.refresh()
        while rotation.advance(other):
            pass
        assert (len(other.trusted()), other.notes) == (1, [])


def test_an_adoption_may_have_two_old_cas(admin, foreign):
    old = foreign + new_authority(admin.now, 30).certificate_pem
    (admin.path / "lost-ca.crt").write_text(old)
    add([admin.path], old, is_first=True)
    admin.refresh()
    assert rotation.is_adopting(admin)
    assert not admin.notes
