"""
What the administrator does to try a release that has a new format, by the guide on
upgrades: pause, change an option, go back, upgrade again, and finish.
"""

from __future__ import annotations

import re

from kvdb import __version__
from tests.machines import containers
from tests.machines.site import ADMIN
from tests.machines.steps import (
    APPLY,
    FOUNDERS,
    add_writing_user,
    assert_nothing_to_apply,
    record_path,
    set_options,
    update_own_kvdbctl,
)
from tests.machines.supplies import FILES, PREVIOUS_VERSION
from tests.support.processes import until

FLEET_SIZE = 20
MACHINE, HOLD = "[[machines]]\n", "keep-release = true\n"


def install_previous(site):
    """Install a cluster with the last release of the previous store format."""
    pip = f"/opt/kvdb/bin/pip install {FILES}/previous/*.whl"
    site.machines.as_root(containers.ADMIN, pip)
    site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    site.write()


def switched(site):
    """Return how often the members have logged that they switch to a new format."""
    journals = (site.machines.as_root(h, "journalctl -o cat -t kvdb") for h in FOUNDERS)
    return sum(one.count("all members are upgraded: what") for one in journals)


def assert_upgraded(site, count):
    """Check that so many members run the working tree, and the others the release."""
    expected = [__version__] * count + [PREVIOUS_VERSION] * (len(FOUNDERS) - count)
    versions = [one["version"] for one in site.ask("status")["status"]]
    assert sorted(versions) == sorted(expected), versions


def try_release(site):
    """Pause, go back and finish, while no client loses a write or its lock."""
    record, upgrade = record_path(site), f"{APPLY} --source {FILES}/current/*.whl"
    with site.under_fleet(FLEET_SIZE), site.under_writes() as writer:
        before = switched(site)
        update_own_kvdbctl(site)
        record.write_text(record.read_text().replace(MACHINE, MACHINE + HOLD, 1))
        [way_back] = set(re.findall(r'"apply (--source \S+)"', site.type(upgrade)))
        assert_upgraded(site, 2)

        options = {"max-value-bytes": 2000}
        set_options(site, options)
        site.options = dict.fromkeys(FOUNDERS, options)
        assert "is paused" in site.type(APPLY)
        assert_upgraded(site, 2)

        site.type(f"{APPLY} {way_back}")
        assert_upgraded(site, 0)
        writer.goes_on()

        site.type(upgrade)
        assert_upgraded(site, 2)
        assert switched(site) == before

        record.write_text(record.read_text().replace(HOLD, ""))
        assert "final" in site.type(APPLY)
        assert_upgraded(site, 3)
        until(lambda: switched(site) != before, "the members switch to the new format")
        assert_nothing_to_apply(site)
