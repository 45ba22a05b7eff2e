"""
What the administrators do to a cluster of 0.12.0 over the years, in which its source
and its directory get lost, copies diverge, and the machines get another Python.
"""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

from tests.machines import containers
from tests.machines.site import ADMIN
from tests.machines.steps import (
    APPLY,
    FOUNDERS,
    REFUSED,
    add_writing_user,
    assert_nothing_to_apply,
    await_certificates,
    set_options,
    update_own_kvdbctl,
)
from tests.machines.supplies import FILES, NEXT_PYTHON

SECRETS = ("ca.key", "password", "initial-accounts.toml")
"""The files that a clone of the directory needs besides."""


def install_packages(site, host, repository, packages):
    """Install Debian's packages from one of the repositories among the supplies."""
    line = f"deb [trusted=yes] file:{FILES}/{repository} ./"
    site.machines.as_root(
        host,
        f"echo '{line}' > /etc/apt/sources.list && apt-get update\n"
        "export DEBIAN_FRONTEND=noninteractive\n"
        f"apt-get install --yes --auto-remove --no-install-recommends {packages}",
    )


def releases(site):
    """Return the builds that each machine has."""
    return {h: site.machines.as_root(h, "ls /opt/kvdb/releases") for h in site.options}


def install_checkout(site):
    """Install a cluster with kvdb 0.12.0, from a checkout."""
    site.machines.as_root(
        containers.ADMIN,
        f"cp -r {FILES}/checkout /opt/checkout\n"
        "/opt/kvdb/bin/pip install /opt/checkout",
    )
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    assert "from /opt/checkout" in site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    site.write()
    site.machines.as_root(containers.ADMIN, "rm -r /opt/checkout")
    update_own_kvdbctl(site)


def renew_sourceless(site):
    """Renew the certificates without that checkout, and without an upgrade."""
    before = site.invocations(), releases(site)
    with site.under_writes():
        output = site.type(f"{ADMIN} cert renew --days 500")
        [command] = re.findall(r"kvdbctl .*apply --no-upgrade", output)
        site.type(f"{command} --yes")
        await_certificates(site, output)
        assert_nothing_to_apply(site)
    assert (site.invocations(), releases(site)) == before


def diverge(site):
    """
    A colleague upgrades the cluster from a clone, and sets an option.  A copy that has
    another option instead is refused, and works after a merge.
    """
    machines = site.machines
    install_packages(site, containers.ADMIN, "git", "git")
    commit = "git add kvdb-cluster && git commit -qm Change"
    machines.type(
        "rm -rf .git bob && git config --global user.name A"
        " && git config --global user.email a@example.com"
        f" && git init -q && {commit} && git clone -q . bob"
    )
    # A kept wheel is not compressed, and kvdb's source has the words "PRIVATE KEY".
    find_keys = "grep -rl -e '-----BEGIN [A-Z ]*PRIVATE KEY-----'"
    machines.type(f"{find_keys} kvdb-cluster && ! {find_keys} bob/kvdb-cluster")
    for name in SECRETS:
        machines.type(f"cp kvdb-cluster/admin/{name} bob/kvdb-cluster/admin")
    theirs, ours = {"max-value-bytes": 3000}, {"log-format": "json"}
    with site.under_writes():
        set_options(site, theirs, "bob/kvdb-cluster")
        site.type(f"cd bob && USER=bob {APPLY} --source {FILES}/current/*.whl")
        machines.type(f"cd bob && {commit}")
        before = site.invocations()
        set_options(site, ours)
        output = site.type(APPLY, status=REFUSED)
        assert "has diverged" in output and "bob@admin" in output, output
        assert site.invocations() == before
        site.type("git checkout -q kvdb-cluster && git pull -q --ff-only bob")
        set_options(site, theirs | ours)
        site.type(APPLY)
        assert_nothing_to_apply(site)
    site.options = dict.fromkeys(site.options, theirs | ours)


def lose_directory(site):
    """Make a new directory from the machines, while a client has the old CA's files."""
    machines, before = site.machines, site.invocations()
    machines.type(
        "rm -rf app* lost && cp -r kvdb-cluster/client-app app.1 && ln -s app.1 app"
    )
    with site.under_writes("app") as writer:
        machines.type("mv kvdb-cluster lost")
        site.type("kvdbctl init --from-machines db1 --yes")
        writer.goes_on()
        site.type(f"{ADMIN} cert issue app")
        machines.type("ln -s kvdb-cluster/client-app app.2 && mv -T app.2 app")
        writer.goes_on()
        site.type(f"{APPLY} --no-upgrade --clients-updated")
        assert_nothing_to_apply(site)
    machines.type("kvdbctl --profile lost/admin apply --yes", status=REFUSED)
    machines.type("cp kvdb-cluster/admin/ca.crt app.1")
    machines.type("! kvdbctl --profile app.1 --timeout 3 list /app/ --count")
    assert site.invocations() == before


def change_python(site):
    """
    Install the next Debian's Python.  One machine reboots, and its member then cannot
    start.  The members of the others still run, but would not survive a restart.
    """
    machines = site.machines
    first = min(site.options)

    def upgrade(host):
        # The earlier Debian's pip does not run on the new Python.
        packages = "python3 python3-venv python3-pip-whl"
        install_packages(site, host, "next-python", packages)

    with site.under_writes():
        with ThreadPoolExecutor() as pool:
            list(pool.map(upgrade, site.options))
        machines.type(f"ssh {first} sudo systemctl reboot || true")
        machines.containers[first].finish_reboot()
        machines.type(f"ssh {first} kvdb --version", status=1)
        site.type(f"{APPLY} --no-upgrade")
        assert_nothing_to_apply(site)
    for host in site.options:
        pid = "$(systemctl show --value --property=MainPID kvdb)"
        assert NEXT_PYTHON in machines.as_root(host, f"readlink /proc/{pid}/exe")
