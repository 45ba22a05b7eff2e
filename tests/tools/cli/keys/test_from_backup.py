"""`rollback`, `export` and `import` read a continuous backup at a time or revision."""

import pytest

from kvdb.common.key_range import ALL_KEYS
from kvdb.common.recorded_times import exact_utc
from kvdb.core.backup.link import first_link, new_chain
from kvdb.core.backup.owner import Owner
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.core.backup.writer import Writer
from kvdb.core.node.backup.online import Backups
from kvdb.core.store.commands import Compact, Delete, GrantLease, Put
from kvdb.tools.cli.runtime.console import REFUSED
from tests.core.backup.shipped import HOUR_MS, OWNER, START_MS, Shipped
from tests.support.shell import Shell

AT_REVISION_3 = exact_utc(START_MS + 3 * HOUR_MS + 1)
POINTS = [("--time", AT_REVISION_3), ("--revision", "3")]


@pytest.fixture
def url(tmp_path):
    shipped = Shipped(DirectoryStorage(str(tmp_path / "backup")))
    shipped.full()
    lock = Put(b"/a/lock", b"", lease=7)
    for command in GrantLease(7, 600), lock, Put(b"/a/k", b"good"), Delete(b"/a/k"):
        shipped.write(command)
        shipped.segment()
    return shipped.storage.url


@pytest.fixture
def shell():
    shell = Shell()
    shell.cluster.reactor.advance(START_MS / 1000 + 86_400)
    shell.cluster.apply(Put(b"/a/new", b""))
    shell.cluster.apply(Put(b"/b", b""))
    return shell


def contents(shell):
    return {key: one.value for key, one in shell.cluster.store.range(ALL_KEYS, 100)}


@pytest.mark.parametrize("point", POINTS)
def test_rollback(shell, url, point):
    done = shell.json("rollback", "/a/", "--from", url, *point, "--yes")
    assert (done["revision"], done["lease_ended"]["count"]) == (3, 1)
    assert contents(shell) == {b"/a/k": b"good", b"/b": b""}


@pytest.mark.parametrize("point", POINTS)
def test_import(shell, url, point):
    assert shell.run("import", url, "--prefix", "/a/k", *point)[0] == 0
    assert contents(shell)[b"/a/k"] == b"good"


def test_export_says_what_it_chose(shell, url):
    status, out = shell.run("export", "/a/", "--from", url, "--time", AT_REVISION_3)
    assert (status, b"good" in out) == (0, True)
    assert f"at {AT_REVISION_3}, the cluster was at revision 3, written" in shell.error
    assert shell.run("export", "--from", url, "--time", "1s")[0] == 0
    assert "the backup ends at" in shell.error


def test_export_of_the_cluster_at_a_time(shell):
    shell.cluster.advance(10)
    shell.cluster.apply(Put(b"/late", b""))
    status, out = shell.run("export", "--time", "5s")
    assert (status, b"/b" in out, b"/late" in out) == (0, True, False)


def test_a_state_that_the_backup_lacks_changes_nothing(shell, url):
    before = contents(shell)
    assert shell.run("rollback", "/a/", "--from", url, "--time", "9w", "--yes")[0] != 0
    assert "begins after that time" in shell.error
    assert shell.run("import", "-", "--time", "1s")[0] == 2
    assert contents(shell) == before


def test_rollback_says_that_the_backup_is_of_another_cluster(shell, url):
    assert shell.run("rollback", "/a/", "--from", url, "--dry-run")[0] == 0
    assert f"is of another cluster ({OWNER.cluster_id:016x})" in shell.error


@pytest.fixture
def stopped(tmp_path, shell):
    """The URL of a backup of the cluster that ended ten seconds ago, at revision 3."""
    writer = Writer(DirectoryStorage(str(tmp_path / "stopped")))
    writer.claim(Owner(shell.cluster.store.cluster_id, frozenset({1})))
    backups = Backups(shell.cluster.store, shell.cluster.reactor.seconds)
    writer.put_full(backups.open_backup().pieces, first_link(new_chain(1), None))
    shell.cluster.advance(10)
    return writer.storage.url


WRITERS = [("rollback", "/a/", "--yes", "--from"), ("import", "--prefix", "/a/")]


@pytest.mark.parametrize("command", WRITERS)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_writes_after_the_end_are_not_undone(shell, stopped, command, is_compacted):
    shell.cluster.apply(Put(b"/a/new", b"good"))
    shell.cluster.advance(10)
    shell.cluster.apply(Put(b"/a/new", b"mistake"))
    if is_compacted:
        shell.cluster.apply(Compact(5))
    assert shell.run(*command, stopped, "--time", "5s")[0] == REFUSED
    assert "pass --revision 3" in shell.error
    assert ("--revision 4` without --from" in shell.error) != is_compacted
    assert contents(shell)[b"/a/new"] == b"mistake"
    assert shell.run(*command, stopped, "--revision", "3")[0] == 0


@pytest.mark.parametrize("command", WRITERS)
def test_a_cluster_confirms_that_it_was_idle_after_the_end(shell, stopped, command):
    shell.cluster.apply(Put(b"/a/new", b"mistake"))
    assert shell.run(*command, stopped, "--time", "5s")[0] == 0
    assert contents(shell)[b"/a/new"] == b""


@pytest.mark.parametrize("command", [WRITERS[0], (*WRITERS[1], "--delete")])
def test_nothing_is_deleted_for_the_end_of_another_cluster(shell, url, command):
    before = contents(shell)
    assert shell.run(*command, url, "--time", "1s")[0] == REFUSED
    assert contents(shell) == before
