"""The commands of the pages on running a cluster work when typed in order."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.end_to_end.guide_cluster import GuideCluster, guide_cluster, toml_blocks
from tests.end_to_end.typed_pages import type_page, typed_headings
from tests.support import ROOT
from tests.support.console_docs import Shell, Step, matches, steps_of
from tests.support.processes import until

INSTALL = "docs/guides/install.md"
MEMBERS = "docs/guides/members.md"
PLAN = "docs/guides/size.md"


def test_running_members_by_hand(shell: Shell) -> None:
    # test_operations.py types the rest, which needs a backup.
    type_page(shell, "docs/guides/run-by-hand.md", before="Stop all members")
    assert not list(shell.directory.glob("*.pid"))


def test_a_cluster_from_init_and_its_changes(tmp_path: Path) -> None:
    cluster = GuideCluster(tmp_path)
    cluster.replaced |= {"db4": "127.0.0.4", "db5": "127.0.0.5"}
    try:
        type_page(cluster.shell, INSTALL)
        change_an_option, *change_members = typed_headings(MEMBERS)
        cluster.add_options(*toml_blocks(MEMBERS))
        cluster.type(MEMBERS, change_an_option)
        started = tmp_path / "kvdb-cluster/kvdb-127.0.0.3/started.toml"
        assert 'history = "24h"' in started.read_text()
        cluster.run("MACHINE=kvdb-cluster/kvdb-db3 systemctl stop kvdb")
        until(
            lambda: "is healthy" in cluster.run("kvdbctl health || true"),
            "the others have a leader",
        )
        cluster.run("rm -r kvdb-cluster/kvdb-db3")
        cluster.type(MEMBERS, *change_members)
    finally:
        cluster.shell.end()


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
def test_the_way_back_to_etcd(tmp_path: Path) -> None:
    with guide_cluster(tmp_path) as cluster:
        cluster.run("kvdbctl apply", "kvdbctl put /greeting hello")
        assert "cert issue root" in cluster.run("! kvdbctl auth disable")
        steps = steps_of("docs/guides/etcd.md", "Move back to etcd")
        cluster.shell.type([*steps, Step("new auth enable", ["..."])])
        assert b"hello" in (tmp_path / "kvdb.db").read_bytes()
        assert "hello" in cluster.run("kvdbctl get /greeting")


def test_two_sites(tmp_path: Path) -> None:
    # A recovery needs machines, so tests/tools/deploy/apply/test_refounding.py covers
    # it.
    with guide_cluster(tmp_path) as cluster:
        cluster.replaced["db4"] = "127.0.0.4"

        def systemctl(verb: str, *numbers: int) -> None:
            for one in numbers:
                cluster.run(f"MACHINE=kvdb-cluster/kvdb-db{one} systemctl {verb} kvdb")

        def await_output(command: str, text: str) -> None:
            until(lambda: text in cluster.run(f"{command} || true"), text)

        cluster.add_machine_options(*toml_blocks(PLAN), 1, 2)
        cluster.type(PLAN, "Two sites")
        systemctl("stop", 4)
        assert "a replica, is not healthy" in cluster.run("kvdbctl health")
        assert "unreachable replica" in cluster.run("kvdbctl status")
        systemctl("stop", 3)
        cluster.type(PLAN, "If the second site is lost")
        systemctl("start", 3, 4)
        await_output("kvdbctl get --endpoints https://db4:12380 /greeting", "still")
        systemctl("stop", 1, 2)
        cluster.type(PLAN, "If the main site is lost")
        systemctl("start", 1, 2)
        cluster.run("kvdbctl health --wait 40")
        record = tmp_path / "kvdb-cluster/admin/cluster.toml"
        assert "replica = true" in record.read_text()
        assert "member 4 is a voter" in cluster.run("kvdbctl member promote 4")
        assert "replica = true" not in record.read_text()


def test_every_page_with_commands_is_named_by_a_test() -> None:
    files = [*ROOT.glob("tests/**/test_*.py"), *ROOT.glob("tests/judges/*_page.py")]
    tests = "".join(path.read_text() for path in files)
    for page in (ROOT / "docs").rglob("*.md"):
        path = str(page.relative_to(ROOT))
        if typed_headings(path):
            # A test has the page's path, or its name as a parameter.
            assert any(name in tests for name in (path, f'"{page.stem}"')), path


@pytest.mark.parametrize(
    ("expected", "printed", "same"),
    [
        (["a ... c"], ["a b c"], True),
        (["a"], ["b"], False),
        (["a"], ["a", "b"], False),
        (["...", "c"], ["a", "b", "c"], True),
        (["...", "c"], ["c"], True),
        ([], ["a"], False),
        (["a.c"], ["abc"], False),
        (["a   b"], ["a b"], True),
    ],
)
def test_output_must_match_the_page(
    expected: list[str], printed: list[str], same: bool
) -> None:
    assert matches(expected, printed) is same


def test_failing_commands_are_detected(tmp_path: Path) -> None:
    shell = Shell(tmp_path, {})
    shell.type([Step("echo yes", ["yes"])])
    with pytest.raises(AssertionError, match="status 1"):
        shell.type([Step("false")])
    with pytest.raises(AssertionError, match="expected"):
        shell.type([Step("echo yes", ["no"])])
