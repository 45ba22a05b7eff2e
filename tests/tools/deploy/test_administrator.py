"""The directories of a cluster, and how they change, also when interrupted."""

import os
import shutil
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
from attrs import evolve

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import (
    Administrator,
    create_cluster,
    open_administrator,
)
from kvdb.tools.deploy.authority import read_certificates, read_pair
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import read_toml
from kvdb.tools.deploy.rotation import Step

NOW = datetime.now(UTC)


def contents(path):
    return {one: one.read_bytes() for one in path.rglob("*") if one.is_file()}


def interrupt_write(monkeypatch, number):
    """Interrupt the process when it is about to complete its `number`th file."""
    calls, replace = count(1), os.replace

    def interrupted(*paths):
        if next(calls) == number:
            raise KeyboardInterrupt
        replace(*paths)

    monkeypatch.setattr(os, "replace", interrupted)


def test_secrets_are_private_and_stay_with_their_owners(tmp_path, record):
    umask = os.umask(0)
    try:
        admin = create_cluster(tmp_path / "cluster", record, NOW)
    finally:
        os.umask(umask)
    secrets = [(admin.path / name).read_bytes() for name in ("ca.key", "password")]
    for path, data in contents(tmp_path).items():
        assert path.parent.stat().st_mode & 0o777 == 0o700
        if b"PRIVATE" in data or b"$scrypt$" in data or data in secrets:
            assert path.stat().st_mode & 0o777 == 0o600
        assert path.parent == admin.path or not any(s.strip() in data for s in secrets)


def test_existing_keys_are_not_overwritten(admin, record, tmp_path):
    admin.issue("ann", 1, renew=False)
    before = contents(tmp_path)
    with pytest.raises(DeployError, match="never overwritten"):
        create_cluster(admin.path.parent, record, NOW)
    with pytest.raises(DeployError, match="--renew"):
        admin.issue("ann", 1, renew=False)
    assert contents(tmp_path) == before


@pytest.mark.parametrize("name", [".", "new"])
def test_an_interrupted_creation_leaves_nothing(tmp_path, record, monkeypatch, name):
    interrupt_write(monkeypatch, 20)
    with pytest.raises(KeyboardInterrupt):
        create_cluster(tmp_path / name, record, NOW)
    assert list(tmp_path.iterdir()) == []
    assert create_cluster(tmp_path / name, record, NOW).record == record


@pytest.mark.parametrize("name", ["", "../x", "a/b", "-x", "ä", "a" * 65, "a\n"])
def test_unusable_user_names_are_refused(admin, name):
    with pytest.raises(DeployError, match="cannot be the user"):
        admin.issue(name, 1, renew=False)


def test_a_host_that_is_corrected_before_the_first_start_is_a_founder(admin):
    *kept, last = admin.record.machines
    machines = [*kept, evolve(last, host="corrected.example.org")]
    admin.change(evolve(admin.record, machines=machines))
    admin.refresh()
    for one in machines:
        file = read_toml(admin.machine_path(one) / "data/new-cluster.toml")
        assert file["cluster"] == [machine.peer_url for machine in machines]


def test_a_replacement_updates_the_profiles_and_keeps_edits_and_data(admin):
    first, *others = admin.record.machines
    (admin.machine_path(first) / "data/log").mkdir()
    client = admin.issue("ann", 1, renew=False)
    with (admin.path / "profile.toml").open("a") as profile:
        profile.write("timeout = 9\n")
    urls = [one.peer_url for one in others]
    new = admin.add_machine(4, first.peer_url, urls)
    assert admin.add_machine(4, first.peer_url, urls) == new
    assert new.installation != first.installation
    assert read_toml(admin.machine_path(new) / "kvdb.toml")["join"] is True
    assert len(list(admin.path.parent.glob("kvdb-10.0.0.1.old-*/data/log"))) == 1
    admin.add_machine(5, "https://[FD00::4]:12379", urls)
    endpoints = [
        f"https://{h}:12380" for h in ("[fd00::2]", others[1].host, "[fd00::4]")
    ]
    assert read_toml(admin.path / "profile.toml")["timeout"] == 9
    for path in (admin.path, client, admin.machine_path(others[0])):
        assert read_toml(path / "profile.toml")["endpoints"] == endpoints


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("http://10.0.0.4:12379", "use TLS"),
        ("https://10.0.0.4:12380", "for clients"),
        ("https://10.0.0.1:2379", "already has a member"),
        ("https://127.0.0.1:12379", "loopback"),
    ],
)
def test_unusable_new_members_are_refused(admin, url, reason):
    with pytest.raises(DeployError, match=reason):
        admin.check_new_member(url, admin.record.founders)


@pytest.mark.parametrize(
    ("old", "new"),
    [("12380", '"x"'), ("days", "weeks"), ("10.0.0.1", "../x"), ("[[machines]]", "[")],
)
def test_a_damaged_record_is_named(admin, old, new):
    path = admin.path / "cluster.toml"
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(DeployError, match=r"cluster\.toml"):
        Administrator(admin.path, NOW)


def test_two_commands_do_not_change_the_directory_at_once(admin):
    with (
        open_administrator(admin.path, NOW),
        pytest.raises(DeployError, match="in use"),
    ):
        open_administrator(admin.path, NOW).__enter__()


def issuers_and_trust(admin):
    """The CAs that have signed the certificates of machines, and those they trust."""
    paths = [admin.machine_path(one) for one in admin.record.machines]
    issuers = {
        read_pair(path / f"{name}.crt", path / f"{name}.key").certificate.issuer
        for path in paths
        for name in ("member", "client")
    }
    [trust] = {
        frozenset(one.subject for one in read_certificates(path / "ca.crt"))
        for path in paths
    }
    return issuers, trust


@pytest.mark.slow
@pytest.mark.parametrize("number", range(1, 7))
def test_a_rotation_continues_after_an_interruption(admin, monkeypatch, number):
    old, _ = before = issuers_and_trust(admin)
    for step in (Step.TRUST, Step.PRESENT, Step.DROP, Step.NONE):
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            interrupt_write(patch, number)
            rotation.advance(admin)
        admin.refresh()
        if rotation.current_step(admin) is not step:
            assert rotation.advance(admin) is step
        after = issuers_and_trust(admin)
        # Machines that have installed a step accept those that have not, and back.
        assert before[0] | after[0] <= before[1] & after[1]
        before = after
    assert after[0] == after[1] != old
    assert not list(admin.path.glob("*.pem"))


def test_an_expired_ca_is_replaced_even_if_directories_are_missing(admin):
    old, _ = issuers_and_trust(admin)
    shutil.rmtree(admin.machine_path(admin.record.machines[0]))
    later = Administrator(admin.path, NOW + timedelta(days=4000))
    assert [rotation.advance(later) for _ in range(3)] == [2, 3, 0]
    issuers, trust = issuers_and_trust(later)
    assert issuers == trust != old


def test_a_deleted_directory_is_written_again_for_the_same_member(admin):
    path = admin.machine_path(admin.record.machines[0])
    before = contents(path)
    shutil.rmtree(path)
    admin.renew(5)
    changed = {one.name for one, data in before.items() if one.read_bytes() != data}
    assert changed == {"member.crt", "member.key", "client.crt", "client.key"}


class Members:
    """A probe of members that all list the same peer URLs."""

    def __init__(self, urls):
        self.peer_urls = lambda *_: urls


def test_a_rotation_follows_the_membership(admin):
    urls = admin.record.founders
    with pytest.raises(DeployError, match="https://db9:1 is not in"):
        rotation.check_membership(admin, Members([*urls, "https://db9:1"]))
    rotation.check_membership(admin, Members(urls[1:]))
    assert [one.peer_url for one in admin.record.machines] == urls[1:]


def test_a_move_is_completed_when_the_cluster_already_has_the_new_url(admin):
    url, others = "https://10.0.0.9:12379", admin.record.founders[1:]
    installation = admin.record.machines[0].installation
    for _ in range(2):
        admin.move_machine(url, url, others)
        assert [one.peer_url for one in admin.record.machines] == [url, *others]
        assert admin.record.machines[0].installation == installation


def test_an_id_that_a_restore_has_freed_belongs_to_a_new_member(admin):
    url, *others = admin.record.founders
    before = admin.add_machine(4, url, others)
    admin.update_ids(dict(enumerate(admin.record.founders, 1)))
    assert admin.add_machine(4, url, others).installation != before.installation


def test_a_priority_stays_with_its_host(admin):
    first, *others = admin.record.machines
    preferred = evolve(first, options={"leader-priority": 1})
    admin.change(evolve(admin.record, machines=[preferred, *others]))
    urls = [one.peer_url for one in others]
    assert admin.add_machine(4, first.peer_url, urls).options == preferred.options
    admin.add_machine(5, "https://added:12379", [first.peer_url, *urls])
    assert admin.notes == []
    assert admin.add_machine(6, "https://replacing:12379", urls).options == {}
    assert admin.notes[0].endswith("leader-priority")
