"""
`etcdctl`, if it is installed, against a real member: a part of `make etcd-judges`.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvdb.testing import Cluster, Member
from tests.judges import etcdctl_smoke
from tests.judges.etcdctl_smoke import Etcdctl
from tests.support.console_docs import Shell, steps_of

PROGRAM = shutil.which("etcdctl")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        PROGRAM is None, reason="etcdctl is not installed (Debian: etcd-client)"
    ),
]


@pytest.fixture(scope="module")
def member() -> Iterator[Member]:
    with Cluster(size=1) as cluster:
        yield cluster.members[0]


@pytest.mark.parametrize(
    "section",
    [
        etcdctl_smoke.keys,
        etcdctl_smoke.transactions,
        etcdctl_smoke.watches,
        etcdctl_smoke.locks,
    ],
)
def test_commands(member: Member, section: Callable[[Etcdctl], None]) -> None:
    assert PROGRAM is not None
    ctl = Etcdctl(PROGRAM, [member.port])
    section(ctl)
    assert not ctl.checks.failed
    assert ctl.checks.passed


def test_the_page_as_typed(member: Member, tmp_path: Path) -> None:
    ports = dict.fromkeys(("12380", "22380", "32380"), str(member.port))
    Shell(tmp_path, ports).type(steps_of("docs/guides/etcd.md", "Connect a client"))
