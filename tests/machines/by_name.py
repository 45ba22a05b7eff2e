"""What an administrator does who installs kvdb by name, from an index on loopback."""

from __future__ import annotations

from kvdb import __version__
from tests.machines import containers
from tests.machines.paused import HOLD, MACHINE
from tests.machines.site import ADMIN
from tests.machines.steps import (
    APPLY,
    FOUNDERS,
    add_writing_user,
    assert_nothing_to_apply,
    record_path,
    set_options,
)
from tests.machines.supplies import FILES, NEXT_VERSION

# The installed kvdb may have the wanted version, and pip would then keep it.
INSTALL = f"""
/opt/kvdb/bin/pip uninstall --yes kvdb-raft
python3 -m http.server --bind 127.0.0.1 --directory {FILES}/index 8080 >/dev/null 2>&1 &
trap "kill $!" EXIT
PIP_CONFIG_FILE=/dev/null /opt/kvdb/bin/pip install --retries 8 \\
    --find-links {FILES}/wheels --index-url http://127.0.0.1:8080/ kvdb-raft==%s
"""


def install_kvdbctl(site, version):
    site.machines.as_root(containers.ADMIN, INSTALL % version)


def versions(site):
    return sorted(one["version"] for one in site.ask("status")["status"])


def install_by_name(site):
    """Found a cluster with the README's two commands."""
    install_kvdbctl(site, __version__)
    assert "scp" not in site.type(f"kvdbctl init {' '.join(FOUNDERS)}")
    site.type(APPLY)
    site.options = {host: {} for host in FOUNDERS}
    site.machines.type(f"{ADMIN} put /greeting hello")
    add_writing_user(site)
    assert_nothing_to_apply(site)


def upgrade_by_name(site):
    """Only `--source kvdbctl` begins an upgrade, which any kvdbctl then finishes."""
    record, options = record_path(site), {"max-value-bytes": 2000}
    with site.under_writes():
        install_kvdbctl(site, NEXT_VERSION)
        set_options(site, options)
        site.options = dict.fromkeys(FOUNDERS, options)
        site.type(APPLY)
        assert versions(site) == [__version__] * 3

        record.write_text(record.read_text().replace(MACHINE, MACHINE + HOLD, 1))
        assert "is paused" in site.type(f"{APPLY} --source kvdbctl")
        assert versions(site) == [__version__, NEXT_VERSION, NEXT_VERSION]

        install_kvdbctl(site, __version__)
        assert_nothing_to_apply(site)
        record.write_text(record.read_text().replace(HOLD, ""))
        site.type(APPLY)
        assert versions(site) == [NEXT_VERSION] * 3
        assert_nothing_to_apply(site)
