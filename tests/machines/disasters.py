"""
What the administrator does on the worst days of a cluster with an encrypted backup.

Each restore and recovery is killed once, each at another stage, and then run again.
"""

from __future__ import annotations

from datetime import UTC, datetime
from urllib.parse import urlsplit

from pyrage import x25519

from tests.machines import bucket
from tests.machines.containers import HOSTS
from tests.machines.site import ADMIN
from tests.machines.steps import (
    APPLY,
    FOUNDERS,
    REFUSED,
    add_writing_user,
    assert_nothing_to_apply,
    set_options,
    update_own_kvdbctl,
)
from tests.support.processes import until

RESTORE = f"KVDB_BACKUP_IDENTITY_FILE=backup.key {APPLY} --restore {bucket.URL}"


def give_credentials(site, hosts):
    lines = " ".join(bucket.VARIABLES)
    for host in hosts:
        site.machines.as_root(
            host,
            "mkdir -p /etc/kvdb && umask 077\n"
            f"printf '%s\\n' {lines} > /etc/kvdb/kvdb.env",
        )


def reinstall(site, hosts):
    """Make stock machines of `hosts`, with nothing but the credentials for S3."""
    site.machines.reinstall(hosts)
    give_credentials(site, hosts)


def await_backup(site):
    """Wait until the continuous backup has all that was written."""
    revision = site.revision()

    def has_caught_up():
        backups = [one.get("backup") or {} for one in site.ask("status")["status"]]
        return max(one.get("revision") or 0 for one in backups) >= revision

    until(has_caught_up, f"the backup of revision {revision}", 120)


def assert_works_again(site, earlier_revision, has_backup=True):
    """Check the new cluster's revisions and backup, and that no key was left behind."""
    assert site.revision() > earlier_revision
    site.write()
    assert_nothing_to_apply(site)
    if has_backup:
        await_backup(site)
    for host in site.options:
        search = (
            "grep -rls AGE-SECRET-KEY /etc /home /root /run/kvdb* /tmp /var/lib/kvdb"
        )
        assert site.machines.as_root(host, f"{search} || true") == ""


def install_backup(site):
    """Install a cluster with an encrypted continuous backup."""
    update_own_kvdbctl(site)
    key = x25519.Identity.generate()
    (site.machines.home() / "backup.key").write_text(f"{key}\n")
    give_credentials(site, HOSTS)
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    options = {"backup-url": bucket.URL, "backup-recipient": str(key.to_public())}
    set_options(site, options)
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    site.write()
    await_backup(site)


def go_back(site):
    """Return to an earlier time on the same machines.  The first run stops halfway."""
    site.write()
    await_backup(site)
    command = f"{RESTORE} --time {datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    unwanted = site.write()
    await_backup(site)
    revision = site.revision()
    # One machine then has the restored data, and a majority has the old.
    site.interrupt(command, "moved the old data")
    assert "was interrupted" in site.machines.type(APPLY, status=REFUSED)
    site.type(command)
    site.give_up(unwanted)
    assert_works_again(site, revision)
    for host in site.options:
        assert "data.old-" in site.machines.as_root(host, "ls /var/lib/kvdb")


def reinstall_two(site):
    """Reinstall two machines.  `apply` refuses, and names the recovery."""
    site.write()
    site.check()  # after which the survivor has every write
    revision = site.revision()
    *lost, survivor = sorted(site.options)
    reinstall(site, lost)
    flags = f"--recover --lost {lost[0]} --lost {lost[1]}"
    output = site.type(APPLY, status=REFUSED)
    assert f'from {survivor} with "apply {flags}"' in output, output
    # The recovered member then serves, and the cluster waits for a second one.
    site.interrupt(f"{APPLY} {flags}", f"kvdbctl: {lost[0]}: start the member")
    site.write()
    site.type(f"{APPLY} {flags}")
    assert_works_again(site, revision)


def lose_machines(site):
    """Lose all machines, and restore the backup with the directory."""
    site.write()
    await_backup(site)
    revision = site.revision()
    # After a recovery, the survivor is the first member.
    last = max(site.ask("member list")["members"], key=lambda one: one["id"])
    reinstall(site, site.options)
    assert "apply --restore" in site.machines.type(APPLY, status=REFUSED)
    # Two members then serve, and their writes must survive the second run.
    site.interrupt(RESTORE, f"kvdbctl: {urlsplit(last['url']).hostname}: start the")
    site.write()
    site.type(RESTORE)
    assert_works_again(site, revision)


def lose_majority(site):
    """Lose two machines for good, the leader's among them."""
    site.write()
    site.check()  # after which the survivor has every write
    revision, leader = site.revision(), site.leader()
    survivor, other = sorted(site.options.keys() - {leader})
    command = f"{APPLY} --recover --lost {leader}"
    output = site.machines.type(f"{command} --lost {other}", status=REFUSED)
    assert "reaches a majority" in output, output
    for host in (leader, other):
        site.machines.containers[host].kill()
    assert f"add --lost {other}" in site.machines.type(command, status=REFUSED)
    command += f" --lost {other}"
    site.interrupt(command, "has the newest log")
    site.type(command)
    site.options = {survivor: {}}
    assert_works_again(site, revision)
    reinstall(site, [leader, other])


def grow_again(site):
    """Give the recovered cluster its former size."""
    with site.under_writes():
        for host in sorted(set(HOSTS) - site.options.keys())[1:]:
            site.type(f"{ADMIN} member add https://{host}:12379")
            site.type(f"{APPLY} --no-upgrade")
            site.options[host] = {}


def lose_everything(site):
    """Lose all machines and the directory, and keep only the backup and its key."""
    site.write()
    await_backup(site)
    revision = site.revision()
    site.machines.reinstall(HOSTS)
    site.machines.type("rm -r kvdb-cluster")
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    command = f"{' '.join(bucket.VARIABLES)} {RESTORE}"
    site.interrupt(command, "db2: restoring")
    site.type(command)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} cert issue app")
    assert_works_again(site, revision, has_backup=False)
