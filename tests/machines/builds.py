"""
What an administrator does with the compiled build, which `make compiled` has left in
its directory.
"""

from __future__ import annotations

import shutil

from tests.machines import steps, years
from tests.machines.steps import APPLY, assert_nothing_to_apply
from tests.machines.supplies import FILES
from tests.support import ROOT


def assert_build(site, is_compiled):
    for host in site.options:
        pid = "$(systemctl show --value --property=MainPID kvdb)"
        mapped = site.machines.as_root(host, f"cat /proc/{pid}/maps")
        assert ("kvdb_compiled" in mapped) == is_compiled, host


def install_plain(site):
    """Install a cluster with the plain wheel."""
    steps.install(site)


def switch_to_compiled(site):
    """Switch to the compiled wheel, lose all kept wheels, and replace a machine."""
    [wheel] = ROOT.glob("build/compiled/*.whl")
    shutil.copy(wheel, site.machines.home())
    with site.under_writes():
        site.type(f"{APPLY} --source {wheel.name}")
        assert_nothing_to_apply(site)
    assert_build(site, is_compiled=True)
    site.machines.type(f"rm -r kvdb-cluster/admin/releases {wheel.name}")
    steps.replace(site)
    assert_build(site, is_compiled=True)


def switch_to_plain(site):
    """Upgrade one machine's Python under the compiled build, and take the way out."""
    host = min(site.options)
    with site.under_writes():
        packages = "python3 python3-venv python3-pip-whl"
        years.install_packages(site, host, "next-python", packages)
        site.machines.type(f"ssh {host} sudo systemctl reboot || true")
        site.machines.containers[host].finish_reboot()
        refusal = site.type(f"{APPLY} --no-upgrade", status=1)
        assert "return to plain Python" in refusal, refusal
        site.type(f"{APPLY} --source {FILES}/current/*.whl")
        assert_nothing_to_apply(site)
    assert_build(site, is_compiled=False)
