"""
What the administrator does to a new cluster, and to one that was installed by hand.

Commands that a step types through `site.type` are counted.  After each step,
`Site.check` looks for lost writes and options.
"""

from __future__ import annotations

import json
import re
import shlex
import time
import tomllib

from kvdb.tools.cli.files.backup_directory import PART
from tests.machines import containers
from tests.machines.site import ADMIN, AUDIT_LOG
from tests.machines.supplies import FILES
from tests.support.processes import until

BACKUP_DIRECTORY = "/var/lib/kvdb-backups"
FOUNDERS = ("db1", "db2", "db3")
SPARE = "db4"
APPLY = "kvdbctl apply --yes"
REFUSED = 2
"""The exit status of an `apply` that has refused to change anything."""


def toml(options):
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items())


def update_own_kvdbctl(site):
    """Install the working tree's wheel on the administrator's machine."""
    pip = f"/opt/kvdb/bin/pip install {FILES}/current/*.whl"
    # The wheel may have the version of the installed one.
    site.machines.as_root(containers.ADMIN, f"{pip} --force-reinstall --no-deps\n{pip}")


def resume(site):
    """Bring a cluster that an earlier run has left up to the working tree."""
    site.machines.type(f"{ADMIN} health --wait 60")
    # A cluster that was installed by hand has no source until the step `upgrade`.
    if "source" in tomllib.loads(record_path(site).read_text()):
        update_own_kvdbctl(site)
        site.machines.type(APPLY)


def record_path(site, directory="kvdb-cluster"):
    return site.machines.home() / directory / "admin/cluster.toml"


def set_options(site, options, directory="kvdb-cluster"):
    """Replace the options in `cluster.toml` but `rejoin`, as an editor would."""
    path = record_path(site, directory)
    if tomllib.loads(path.read_text())["options"].get("rejoin"):
        options = {"rejoin": True} | options
    table = f"[options]\n{toml(options)}"
    path.write_text(
        re.sub(r"(?m)^\[options]\n(.+\n)*", lambda _: table, path.read_text())
    )


def add_writing_user(site):
    for words in (
        "cert issue app",
        "role add app",
        "role grant app readwrite /app/",
        "user add app --role app < kvdb-cluster/admin/password",
    ):
        site.machines.type(f"{ADMIN} {words}")


def running_build(site, host):
    """Return the build from which a member runs; None if it was installed by hand."""
    pid = "$(systemctl show --value --property=MainPID kvdb)"
    command = site.machines.as_root(host, f"cat /proc/{pid}/cmdline")
    found = re.search("/opt/kvdb/releases/([^/]+)", command)
    return found and found[1]


def assert_nothing_to_apply(site):
    plan = site.ask("apply --dry-run")
    assert not plan["cluster"], plan
    assert all(m["action"] == "none" and not m["changes"] for m in plan["machines"]), (
        plan
    )


def install(site):
    """From stock machines to a write that needs TLS and a login."""
    update_own_kvdbctl(site)
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    for host in FOUNDERS:
        assert "leader" in site.machines.type(f"ssh {host} sudo kvdbctl status")
    site.machines.type("ssh db1 sudo systemctl start kvdb-backup.service")
    assert ".backup" in site.machines.as_root("db1", "ls /var/lib/kvdb-backups")
    add_writing_user(site)
    with site.under_writes():
        assert_nothing_to_apply(site)


def change_option(site):
    """Edit `cluster.toml`, and apply it."""
    # The limit alternates, so that a repetition of this step also changes it.
    is_low = any(one.get("max-value-bytes") == 2000 for one in site.options.values())
    options = {"max-value-bytes": 3000 if is_low else 2000, "audit-log": AUDIT_LOG}
    set_options(site, options)
    site.options = dict.fromkeys(site.options, options)
    with site.under_writes():
        leader = site.leader()
        output = site.type(APPLY)
    restarted = re.findall(r"^kvdbctl: (\w+): restart", output, re.MULTILINE)
    assert sorted(restarted) == sorted(site.options), output
    assert restarted[-1] == leader, output


def undo_failure(site):
    """Set an option with which no member starts; the first one must be put back."""
    options = tomllib.loads(record_path(site).read_text())["options"]
    before = site.invocations()
    with site.under_writes():
        # No machine has this address, which only the member's start can show.
        set_options(site, options | {"listen-metrics-urls": "http://10.79.0.99:9100"})
        try:
            output = site.type(APPLY, status=1)
        finally:
            set_options(site, options)
        assert "cannot assign requested address" in output
        assert "The earlier installation runs again" in output
        site.machines.type(f"{ADMIN} health --wait 60")
        assert_nothing_to_apply(site)
    assert len(site.invocations().items() - before.items()) == 1


def renew(site):
    """Renew the members' certificates, without a restart."""
    before = site.invocations()
    with site.under_writes():
        output = site.type(f"{ADMIN} cert renew --days 500")
        site.type(APPLY)
    await_certificates(site, output)
    assert site.invocations() == before


def await_certificates(site, output):
    """Wait until all members use the certificates in the output of `cert renew`."""
    [expiry] = re.findall(r"\d{4}-\d\d-\d\d", output)

    def listed():
        found = site.ask("cert list")["certificates"]
        return {
            (one["expires"], one["note"]) for one in found if one["kind"] == "member"
        }

    until(lambda: listed() == {(expiry, "in use")}, "the new certificates are in use")


def rotate_ca(site):
    """Replace the CA, without a restart.  The writer has a certificate from it."""
    machines, before = site.machines, site.invocations()
    machines.type("rm -rf before && cp -r kvdb-cluster/client-app before")
    with site.under_writes() as writer:
        site.type(f"{ADMIN} cert rotate-ca")
        # The writer reads its directory for each connection, so it is always updated.
        # Clients get new files twice, and the administrator confirms each delivery.
        for _ in range(2):
            writer.goes_on()
            output = site.type(f"{APPLY} --clients-updated")
    assert "All machines are up to date" in output
    assert site.invocations() == before
    # It trusts the new CA, so only its own certificate can be the reason.
    machines.type("cp kvdb-cluster/admin/ca.crt before")
    machines.type("! kvdbctl --profile before --timeout 3 list /app/ --count")


def replace(site):
    """Lose the leader's machine, and put a stock machine in its place."""
    with site.under_writes() as writer:
        lost = site.leader()
        [spare] = {*FOUNDERS, SPARE} - {*site.options}
        site.machines.containers[lost].kill()
        writer.goes_on()
        site.type(f"{ADMIN} member replace https://{lost}:12379 https://{spare}:12379")
        site.type(APPLY)
    # An exception for one machine does not follow the member to another.
    site.options[spare] = site.options.pop(lost).copy()
    site.options[spare].pop("log-format", None)


def reboot(site):
    """Reboot the leader's machine; its member must return by itself."""
    with site.under_writes():
        host = site.leader()
        before = site.invocations()
        # ssh may lose its connection before it gets the status.
        site.type(f"ssh {host} sudo systemctl reboot || true")
        site.machines.containers[host].finish_reboot()
        site.machines.type(f"{ADMIN} health --wait 60")
        assert_nothing_to_apply(site)
    assert site.invocations()[host] != before[host]


def empty_disk(site):
    """Empty the leader's disk; its member must return, and `apply` must accept it."""

    def voters():
        members = site.ask("member list")["members"]
        return {
            one["id"]
            for one in members
            if one["role"] in ("leader", "follower") and not one["conditions"]
        }

    with site.under_writes():
        host, before = site.leader(), voters()
        site.machines.as_root(
            host, "systemctl stop kvdb; find /var/lib/kvdb -mindepth 1 -delete"
        )
        began = time.monotonic()
        site.machines.as_root(host, "systemctl start kvdb")
        until(lambda: len(now := voters()) == 3 and now != before, "a new voter", 120)
        print(f"  three healthy voters after {time.monotonic() - began:.1f} s")
        invocations = site.invocations()
        assert_nothing_to_apply(site)
        site.machines.type(APPLY)
    assert site.invocations() == invocations


def boot_without_volumes(site):
    """Start all members without their data; they must wait until it is mounted."""
    data, machines = "/var/lib/kvdb/data", site.machines

    def waits(host):
        status = "systemctl show --value --property=StatusText kvdb"
        return "waits for its cluster" in machines.as_root(host, status)

    with site.watched():
        for host in site.options:
            machines.as_root(host, f"systemctl stop kvdb; mv {data} /var/lib/volume")
        for host in site.options:
            machines.as_root(host, "systemctl start kvdb")
        # Each has then heard from all others that they have no data either.
        for host in site.options:
            journal = "journalctl -o cat -u kvdb -n 1"
            until(
                lambda h=host, j=journal: (
                    waits(h) and machines.as_root(h, j).count("no data either") == 2
                ),
                f"{host} waits",
                120,
            )
        assert "mount it" in site.type(APPLY, REFUSED)
        assert all(map(waits, site.options))
        invocations = site.invocations()
        for host in site.options:
            machines.as_root(
                host, f"mv {data} /var/lib/hidden; mv /var/lib/volume {data}"
            )
        machines.type(f"{ADMIN} health --wait 120")
    assert site.invocations() == invocations
    for host in site.options:
        machines.as_root(host, "rm -r /var/lib/hidden")
    assert_nothing_to_apply(site)


def set_nightly_backup(site, is_on):
    path = record_path(site)
    text = re.sub(r"(?m)^nightly-backup = .*\n", "", path.read_text())
    path.write_text(("nightly-backup = true\n" if is_on else "") + text)


def has_recent_backup(site, host):
    find = f"find {BACKUP_DIRECTORY} -name '*.backup' -mmin -60 2>/dev/null || true"
    return bool(site.machines.as_root(host, find))


def overdue_backups(site):
    """The lines of `status --check` about the nightly backup."""
    lines = site.machines.type(f"{ADMIN} status --check || true").splitlines()
    return [line for line in lines if "nightly backup" in line]


def pass_night(site, host):
    """Let a machine's timer elapse now if it is running, and wait for the backup."""
    directory = "/run/systemd/system/kvdb-backup.timer.d"
    settings = "[Timer] OnActiveSec=1 AccuracySec=1 RandomizedDelaySec=0"
    site.machines.as_root(
        host,
        f"mkdir -p {directory}\n"
        f"printf '%s\\n' {shlex.join(settings.split())} > {directory}/now.conf\n"
        "systemctl daemon-reload; systemctl try-restart kvdb-backup.timer",
    )
    until(lambda: has_recent_backup(site, host), f"a backup on {host}", 120)
    site.machines.as_root(host, f"rm -r {directory}; systemctl daemon-reload")


def keep_backups(site):
    """Reinstall the machine that has taken the nightly backup; backups must go on."""
    machines, (by_hand, other, host) = site.machines, sorted(site.options)

    def timers():
        ask = "systemctl is-active kvdb-backup.timer || true"
        return {n for n in site.options if machines.as_root(n, ask) == "active\n"}

    set_nightly_backup(site, False)  # an interrupted run of this step leaves it on
    machines.as_root(by_hand, "systemctl disable --now kvdb-backup.timer")
    assert "neither a nightly" in machines.type("kvdbctl apply --dry-run")
    machines.as_root(by_hand, "systemctl enable --now kvdb-backup.timer")
    set_nightly_backup(site, True)
    site.type(APPLY)
    assert timers() == {by_hand, other, host}
    pass_night(site, host)

    with site.under_writes():
        machines.reinstall([host])
        assert not has_recent_backup(site, host)
        until(lambda: "unreachable" in machines.type(f"{ADMIN} status"), "it is missed")
        site.type(f"{ADMIN} member replace https://{host}:12379")
        site.type(APPLY)
    pass_night(site, host)
    machines.as_root(host, f"kvdbctl snapshot verify {BACKUP_DIRECTORY}")

    assert not overdue_backups(site)

    # A directory in the place of the unfinished file makes every backup fail.
    obstacle = f"{BACKUP_DIRECTORY}/{PART}"
    machines.as_root(host, f"mkdir {obstacle}; ! systemctl start kvdb-backup")
    machines.as_root(
        host, f"touch --date='2 days ago' {BACKUP_DIRECTORY}/* /etc/kvdb/nightly*"
    )
    [line] = until(lambda: overdue_backups(site), "the check names the backup")
    assert f"{BACKUP_DIRECTORY} has no nightly backup" in line
    # systemd forgets a failed service at a boot, but the check must go on failing.
    machines.type(f"ssh {host} sudo systemctl reboot || true")
    machines.containers[host].finish_reboot()
    machines.type(f"{ADMIN} health --wait 60")
    assert overdue_backups(site) == [line]
    machines.as_root(host, f"rmdir {obstacle}; {line.rpartition(' run ')[2]}")
    until(lambda: not overdue_backups(site), "the report ends")

    set_nightly_backup(site, False)
    machines.type(APPLY)
    assert timers() == {by_hand}
    assert has_recent_backup(site, host)
    assert_nothing_to_apply(site)


def install_release(site):
    """Install 0.12.0 with `scp` and `install`, and edit its options by hand."""
    machines = site.machines
    output = site.type(f"kvdbctl init {' '.join(FOUNDERS)} --bin-dir /opt/kvdb/bin")
    for command in re.findall(r"^ +((?:scp|ssh|kvdbctl) .*)", output, re.MULTILINE):
        site.type(command)
    add_writing_user(site)
    # Once the members require certificates, HTTP clients need one and a password.
    machines.type(f"{ADMIN} cert issue root")
    for name, lines in {
        "admin": {
            "cert": "../client-root/client.crt",
            "key": "../client-root/client.key",
        },
        "client-app": {"user": "app", "password-file": "../admin/password"},
    }.items():
        with (machines.home() / f"kvdb-cluster/{name}/profile.toml").open("a") as file:
            file.write(toml(lines))
    shared = {"client-cert-auth": True, "audit-log": AUDIT_LOG, "max-value-bytes": 3000}
    site.options = dict.fromkeys(FOUNDERS, shared)
    site.options["db2"] = shared | {"log-format": "json"}
    with site.under_writes():
        for host, options in site.options.items():
            # The upgrade must convert the two options that only 0.12.0 accepts.
            former = {"host": "0.0.0.0", "log-namespaces": "0.1.0"}
            text = shlex.quote(toml(options | former))
            machines.as_root(host, f"printf %s {text} >> /etc/kvdb/kvdb.toml")
            machines.as_root(host, "systemctl restart kvdb")
            machines.type(f"{ADMIN} health --wait 60")


def upgrade(site):
    """Upgrade that cluster to the working tree's wheel."""
    with site.under_writes():
        update_own_kvdbctl(site)
        site.type(APPLY)
        assert_nothing_to_apply(site)
    for host in site.options:
        assert running_build(site, host)
        assert site.machines.as_root(host, "find /home -name '*.key'") == ""


def replace_upgraded(site):
    """The options that were edited by hand also reach a new machine."""
    replace(site)
