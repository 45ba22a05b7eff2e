"""
What the administrator does to try a release, by the guide on upgrades: pause, change an
option, go back, upgrade again, and finish.
"""

from __future__ import annotations

import re
import tomllib

from tests.machines.site import ADMIN
from tests.machines.steps import (
    APPLY,
    FOUNDERS,
    add_writing_user,
    assert_nothing_to_apply,
    record_path,
    running_build,
    set_options,
    update_own_kvdbctl,
)
from tests.machines.supplies import FILES

FLEET_SIZE = 20
MACHINE, HOLD = "[[machines]]\n", "keep-release = true\n"


def install_previous(site):
    """Install a cluster with 0.12.0, and with the options that only it accepts."""
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    set_options(site, {"host": "0.0.0.0", "log-namespaces": "0.1.0"})
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    site.write()


def try_release(site):
    """Pause, go back and finish, while no client loses a write or its lock."""
    record, upgrade = record_path(site), f"{APPLY} --source {FILES}/current/*.whl"
    # The working tree may have the version of the release, so builds are compared.
    [previous] = {running_build(site, host) for host in FOUNDERS}

    def count_upgraded():
        return sum(running_build(site, host) != previous for host in FOUNDERS)

    with site.under_fleet(FLEET_SIZE), site.under_writes() as writer:
        update_own_kvdbctl(site)
        record.write_text(record.read_text().replace(MACHINE, MACHINE + HOLD, 1))
        [way_back] = set(re.findall(r'"apply (--source \S+)"', site.type(upgrade)))
        assert count_upgraded() == 2

        options = {"max-value-bytes": 2000}
        set_options(site, tomllib.loads(record.read_text())["options"] | options)
        site.options = dict.fromkeys(FOUNDERS, options)
        assert "is paused" in site.type(APPLY)
        assert count_upgraded() == 2

        site.type(f"{APPLY} {way_back}")
        assert count_upgraded() == 0
        writer.goes_on()

        site.type(upgrade)
        assert count_upgraded() == 2

        record.write_text(record.read_text().replace(HOLD, ""))
        assert "final" in site.type(APPLY)
        assert count_upgraded() == 3
        assert_nothing_to_apply(site)


def upgrade_with_previous(site):
    """0.12.0's kvdbctl upgrades a cluster, and today's takes it back."""

    def builds():
        return {running_build(site, host) for host in FOUNDERS}

    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    previous = builds()
    with site.under_writes() as writer:
        site.type(f"{APPLY} --source {FILES}/current/*.whl")
        assert builds().isdisjoint(previous)
        writer.goes_on()
        update_own_kvdbctl(site)
        site.type(f"{APPLY} --source {FILES}/released/*.whl")
        assert builds() == previous
