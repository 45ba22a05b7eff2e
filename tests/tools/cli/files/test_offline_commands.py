"""The command line of the offline tools."""

from __future__ import annotations

import errno
import json
import os
import pty
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import click
import pytest

from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.rocks import RocksEngine
from kvdb.core.wal.filesystem import DirectoryInUse, hold_lock
from kvdb.tools.cli.files import recover
from kvdb.tools.cli.runtime import console, offline_command
from kvdb.tools.offline import disk
from kvdb.tools.offline.directory import UNFINISHED, new_directory
from kvdb.tools.offline.files import real_filesystem
from tests.support.offline_commands import CLUSTER, run, status
from tests.support.processes import PATIENCE, until
from tests.support.stopped import read_directory
from tests.tools.offline.member import (
    backup_bytes,
    backup_of,
    make_member,
    some_commands,
)


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    path = tmp_path / "backup"
    path.write_bytes(backup_bytes(some_commands()))
    return path


@pytest.fixture
def member(tmp_path: Path) -> Path:
    return make_member(tmp_path / "member", some_commands(), applied=10)


def test_verify(backup: Path) -> None:
    result = run("snapshot", "verify", backup)
    assert status(result) == 0
    for line in (
        "revision    67",
        "keys        18",
        "cluster id  0000000001234567",
        "taken       2023-11-14T22:13:20+00:00",
        "members     1=http://127.0.0.1:1",
    ):
        assert line in result.stdout.splitlines()
    found = json.loads(run("snapshot", "verify", backup, "--json").stdout)
    assert found["bytes"] == backup.stat().st_size
    assert len(found["members"]) == 3
    again = run("snapshot", "verify", backup, obj={"json": True})
    assert json.loads(again.stdout) == found


@pytest.mark.slow
def test_backups_from_a_pipe(backup: Path, tmp_path: Path) -> None:
    restore = ["restore", "-", "--data-dir", str(tmp_path / "1")]
    for words in (["verify", "-"], [*restore, "--id", "1", "--cluster", CLUSTER]):
        done = subprocess.run(
            [sys.executable, "-m", "kvdb.tools.cli", "snapshot", *words],
            input=backup.read_bytes(),
            capture_output=True,
            check=True,
        )
        assert b"keys  " in done.stdout
    assert (tmp_path / "1" / "store").is_dir()


def test_verify_a_corrupt_backup(backup: Path) -> None:
    backup.write_bytes(backup.read_bytes()[:-1])
    result = run("snapshot", "verify", backup)
    assert status(result) == 1
    assert result.stdout == ""
    assert result.stderr.startswith("kvdbctl: ")
    assert "its end is missing" in result.stderr
    assert result.stderr.count("\n") == 1
    result = run("snapshot", "verify", backup.parent / "absent")
    assert status(result) == 2
    assert result.stderr.endswith("absent: no such file or directory\n")


def test_restore(backup: Path, tmp_path: Path) -> None:
    more: list[str | Path] = [
        "--data-dir",
        tmp_path / "2",
        "--id",
        "2",
        "--cluster",
        CLUSTER,
    ]
    result = run("snapshot", "restore", backup, *more)
    assert status(result) == 0
    assert "revision    1000000067" in result.stdout.splitlines()
    assert "revision will jump" in result.stderr
    assert sorted(os.listdir(tmp_path / "2")) == ["log", "store"]
    result = run("snapshot", "restore", backup, *more)
    assert status(result) == 2
    assert "is not empty" in result.stderr
    digest = json.loads(run("fsck", tmp_path / "2", "--json").stdout)["digest"]
    assert (
        digest
        == json.loads(run("snapshot", "verify", backup, "--json").stdout)["digest"]
    )


def test_a_cluster_without_root_is_opened(tmp_path: Path) -> None:
    """An earlier release has restored it without its users."""
    commands = (
        ChangeAccounts(AccountChange.ADD_USER, b"root"),
        ChangeAccounts(AccountChange.GRANT_ROLE, b"root", b"root"),
        ChangeAccounts(AccountChange.ENABLE),
    )
    member = make_member(tmp_path / "member", commands)
    new = ("--id", "1", "--cluster", "1=http://127.0.0.1:5")
    recover = ("recover", "--data-dir", member, *new, "--yes")
    assert "users" not in run(*recover).stderr
    engine = RocksEngine(f"{member}/store/engine-00000001")
    engine.write({b"uroot": None})
    engine.flush()
    engine.close()
    assert "there is no user root" in run("fsck", member).stdout
    shutil.rmtree(f"{member}-recovered")
    with read_directory(str(member)) as (_, store):
        (tmp_path / "backup").write_bytes(backup_of(store))
    restore = ("snapshot", "restore", tmp_path / "backup", "--data-dir")
    for command in (recover, (*restore, tmp_path / "restored", *new)):
        result = run(*command)
        assert status(result) == 0
        assert "WARNING: users and roles were enabled" in result.stderr
    for made in (f"{member}-recovered", tmp_path / "restored"):
        result = run("fsck", made)
        assert result.stdout.splitlines()[0] == "errors     0"


@pytest.mark.parametrize("cluster", ["1=http://a", "nonsense", "", "0=http://a:1"])
def test_invalid_cluster_option(backup: Path, tmp_path: Path, cluster: str) -> None:
    more: list[str | Path] = [
        "--data-dir",
        tmp_path / "2",
        "--id",
        "2",
        "--cluster",
        cluster,
    ]
    with pytest.raises(Exception, match=r"http:|empty item|not a number"):
        status(run("snapshot", "restore", backup, *more))
    assert os.listdir(tmp_path) == ["backup"]


def test_recover_requires_confirmation(member: Path, tmp_path: Path) -> None:
    more: list[str | Path] = [
        "--data-dir",
        member,
        "--id",
        "1",
        "--cluster",
        "1=http://127.0.0.1:5",
    ]
    result = run("recover", *more)
    assert status(result) == 1
    assert "WARNING: the other members [2, 3] are discarded" in result.stderr
    assert "use --yes to continue" in result.stderr
    assert "be committed is 67" in result.stderr
    assert os.listdir(tmp_path) == ["member"]
    result = run("recover", *more, "--yes", "--json")
    assert status(result) == 0
    made = json.loads(result.stdout)
    assert made["data_dir"] == f"{member}-recovered"
    assert made["entries_applied"] == 57
    assert made["revision"] == 10**9 + 67
    result = run("recover", *more, "--yes", "--to", tmp_path / "other")
    assert status(result) == 0
    assert (tmp_path / "other" / "log").is_dir()


def test_recover_dry_run_creates_nothing(member: Path, tmp_path: Path) -> None:
    result = run("recover", "--data-dir", member, "--dry-run", "--json")
    assert status(result) == 0
    found = json.loads(result.stdout)
    assert "the other members [2, 3] are discarded" in found.pop("warnings")[0]
    assert found == {
        "instances": {},
        "cluster_id": "0000000001234567",
        "id": 1,
        "role": "voter",
        "revision": 67,
        "last_index": 68,
        "last_term": 1,
        "is_damaged": False,
        "has_conflict": False,
        "lost_keys": [],
        "voters": [f"http://127.0.0.1:{number}" for number in (1, 2, 3)],
    }
    assert os.listdir(tmp_path) == ["member"]
    with pytest.raises(click.UsageError, match="Missing option '--id'"):
        status(run("recover", "--data-dir", member))


@pytest.mark.parametrize("agrees", [True, False])
def test_recover_on_a_terminal(
    member: Path, monkeypatch: pytest.MonkeyPatch, agrees: bool
) -> None:
    asked: list[str] = []

    def confirm(text: str, *, err: bool) -> bool:
        asked.append(text)
        with pytest.raises(DirectoryInUse):
            hold_lock(str(member / "log" / "lock"))
        return agrees

    monkeypatch.setattr(recover, "_is_asked", lambda: True)
    monkeypatch.setattr(click, "confirm", confirm)
    result = run(
        *("recover", "--data-dir", member, "--id", "1"),
        *("--cluster", "1=http://127.0.0.1:5"),
    )
    assert status(result) == (0 if agrees else 1)
    assert asked == [f"Create a new cluster of one member in {member}-recovered?"]
    assert Path(f"{member}-recovered").exists() == agrees


@pytest.mark.parametrize("cluster", [CLUSTER, "2=http://127.0.0.1:2"])
def test_recover_creates_a_cluster_of_one(member: Path, cluster: str) -> None:
    more: list[str | Path] = [
        "--data-dir",
        member,
        "--id",
        "1",
        "--cluster",
        cluster,
        "--yes",
    ]
    with pytest.raises(Exception, match="requires exactly the new member: 1="):
        status(run("recover", *more))


def test_fsck(member: Path) -> None:
    result = run("fsck", member)
    assert status(result) == 0
    assert "errors     0" in result.stdout.splitlines()
    segment = sorted((member / "log").glob("log-*"))[0]
    data = bytearray(segment.read_bytes())
    data[100] ^= 1
    segment.write_bytes(data)
    result = run("fsck", member)
    assert status(result) == 1
    assert result.stdout.startswith(f"error: {segment}, offset ")
    lines = [
        json.loads(one) for one in run("fsck", member, "--json").stdout.splitlines()
    ]
    assert lines[0]["path"] == str(segment)
    assert lines[-1]["errors"] == 1


def test_fsck_reports_truncated_findings(
    member: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvdb.tools.offline.checks.findings.MAX_FINDINGS", 0)
    (member / "log" / "file").write_text("")
    assert "and 1 more" in run("fsck", member).stdout.splitlines()


@pytest.mark.parametrize("name", ["fsck", "dump"])
def test_a_directory_in_use(member: Path, name: str) -> None:
    lock = hold_lock(str(member / "log" / "lock"))
    try:
        result = run(name, member)
    finally:
        lock.release()
    assert status(result) == 2
    assert result.stderr == f"kvdbctl: {member} is in use: stop the node first\n"


def test_dump(member: Path) -> None:
    result = run("dump", member)
    assert status(result) == 0
    lines = result.stdout.splitlines()
    assert lines[0].startswith('identity cluster_id="0000000001234567" node_id=1 ')
    assert "key-0" not in result.stdout
    assert "/key-00" in run("dump", member, "--show-keys").stdout
    for line in run("dump", member, "--json").stdout.splitlines():
        assert json.loads(line)["what"]


def test_check_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    result = run("check", "disk", tmp_path, "--seconds", "0.1", "--json")
    found = json.loads(result.stdout)
    assert found["fit"] == (status(result) == 0)
    assert 0 < found["p50_ms"] <= found["p99_ms"] <= found["max_ms"]
    assert os.listdir(tmp_path) == []
    slow = disk.SyncLatencies(20, 0.2, 0.8, 0.9)
    monkeypatch.setattr(disk, "measure", lambda *args: slow)
    result = run("check", "disk", tmp_path)
    assert status(result) == 1
    assert "steps down" in result.stderr
    result = run("check", "disk", tmp_path, "--tick", "1000")
    assert status(result) == 0
    assert result.stderr == ""
    result = run("check", "disk", tmp_path / "absent")
    assert status(result) == 2
    assert "is not a directory" in result.stderr


def test_out_of_range_time() -> None:
    assert console.utc(2**63) == f"{2**63} ms"


PROGRAM = [sys.executable, "-m", "kvdb.tools.cli"]


def test_errors_in_json(tmp_path: Path) -> None:
    for words in (("fsck", str(tmp_path), "--json"), ("--json", "fsck", str(tmp_path))):
        found = run(*words)
        assert status(found) == 2
        assert "is not a kvdb data directory" in json.loads(found.stderr)["error"]


def test_readdress(member: Path) -> None:
    urls = ",".join(f"http://10.1.0.{node}:1" for node in (1, 2, 3))
    words = ("readdress", "--data-dir", member, "--cluster", urls)
    found = run(*words, "--json")
    assert status(found) == 0
    told = json.loads(found.stdout)
    assert (told["id"], told["members"][2]) == (1, "3=http://10.1.0.3:1")
    assert status(run(*words[:-1], urls.partition(",")[0])) == 2


@pytest.mark.slow
def test_as_a_process(backup: Path, tmp_path: Path) -> None:
    done = subprocess.run(
        [*PROGRAM, "snapshot", "verify", str(backup)],
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    done = subprocess.run(
        [*PROGRAM, "snapshot", "verify"],
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 2
    assert "Missing argument 'FILE'" in done.stderr


def interrupted(words: list[str], begun: Path) -> int:
    """
    Run a command on a terminal, press Ctrl-C once `begun` exists, and return the exit
    status.
    """
    ours, theirs = pty.openpty()
    process = subprocess.Popen(
        [*PROGRAM, *words],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        start_new_session=True,
        env={**os.environ, "TERM": "xterm"},
    )
    os.close(theirs)
    try:
        until(begun.exists, f"{begun.name} is there")
        process.send_signal(signal.SIGINT)
        while True:
            try:
                if not os.read(ours, 4096):
                    break
            except OSError:
                break  # the other end is closed
        return process.wait(PATIENCE)
    finally:
        process.kill()
        process.wait()
        os.close(ours)


@pytest.mark.slow
def test_ctrl_c_on_a_terminal(tmp_path: Path) -> None:
    """No partial files remain."""
    path, data = tmp_path / "backup", tmp_path / "1"
    values = [Put(b"/%06d" % n, os.urandom(1 << 20)) for n in range(192)]
    path.write_bytes(backup_bytes(values))
    words = ["snapshot", "restore", str(path), "--data-dir", str(data)]
    words += ["--id", "1", "--cluster", CLUSTER]
    for _ in range(5):
        status = interrupted(words, tmp_path / f"1{UNFINISHED}")
        if status:
            break
        shutil.rmtree(data)  # it may finish before the signal
    assert status == 130
    assert os.listdir(tmp_path) == ["backup"]


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGQUIT])
def test_a_hang_up_cleans_up_unless_it_is_ignored(tmp_path: Path, number: int) -> None:
    @offline_command.offline_command
    def work() -> int:
        with new_directory(real_filesystem(), str(tmp_path / "1")):
            signal.raise_signal(number)
        return 0

    before = signal.signal(number, lambda *_: None)
    try:
        with pytest.raises(SystemExit) as ended:
            work()
        assert (ended.value.code, os.listdir(tmp_path)) == (128 + number, [])
        signal.signal(number, signal.SIG_IGN)
        assert work() == 0
    finally:
        signal.signal(number, before)


def test_sigterm(tmp_path: Path) -> None:
    """No partial files remain."""
    before = signal.getsignal(signal.SIGTERM)

    def work() -> int:
        with new_directory(real_filesystem(), str(tmp_path / "1")) as made:
            Path(made, "store").mkdir()
            os.kill(os.getpid(), signal.SIGTERM)
            raise AssertionError("it went on")

    # If it were not handled, it would end this process.
    ignored = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    try:
        with pytest.raises(SystemExit) as ended:
            offline_command.offline_command(work)()
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGTERM, ignored)
    assert ended.value.code == console.TERMINATED
    assert os.listdir(tmp_path) == []
    assert signal.getsignal(signal.SIGTERM) is before


def test_errors_with_two_files_name_the_target(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def work() -> int:
        os.symlink(tmp_path / "file", tmp_path)
        return 0

    assert offline_command.offline_command(work)() == console.USAGE
    assert capsys.readouterr().err == f"kvdbctl: {tmp_path}: file exists\n"


def test_errors_without_a_file_name(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def work() -> int:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    assert offline_command.offline_command(work)() == console.USAGE
    assert "None" not in capsys.readouterr().err


@pytest.mark.parametrize("more", [[], ["--json"]])
def test_control_characters_in_file_names_are_escaped(
    member: Path, more: list[str]
) -> None:
    """Newlines and undecodable bytes as well."""
    (member / "log" / os.fsdecode(b"a\xff\x1b]0;b\x07\n")).write_text("")
    result = run("fsck", member, *more)
    assert status(result) == 0
    assert result.stdout.replace("\n", "").isprintable()
    first = result.stdout.splitlines()[0]
    assert "a\\udcff\\u001b]0;b\\u0007\\n" in first
    if more:
        assert json.loads(first)["path"].endswith("\x1b]0;b\x07\n")
    result = run("fsck", f"{member}\x1b")
    assert f"{member}\\u001b is not a kvdb data directory" in result.stderr


def make_foreign(directory: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Make another user own `directory`; return user and group, as for chown."""
    if os.geteuid() == 0:
        os.chown(directory, 54321, 54322)
        return "54321:54322"
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    return f"{offline_command._user(os.getuid())}:{offline_command._group(os.getgid())}"


@pytest.mark.parametrize("is_there", [False, True])
def test_restore_into_a_directory_of_another_user_warns(
    backup: Path,
    member: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_there: bool,
) -> None:
    """A node that runs as that user could not open the data."""
    made = [tmp_path / "home" / "1", tmp_path / "home" / "2"]
    made[0].parent.mkdir()
    if is_there:
        made[0].mkdir()
        made[1].mkdir()
        user = make_foreign(made[0], monkeypatch)
        make_foreign(made[1], monkeypatch)
    else:
        user = make_foreign(made[0].parent, monkeypatch)
    one = ["--id", "1", "--cluster", "1=http://127.0.0.1:1"]
    for path, result in (
        (made[0], run("snapshot", "restore", backup, "--data-dir", made[0], *one)),
        (
            made[1],
            run("recover", "--data-dir", member, "--to", made[1], *one, "--yes"),
        ),
    ):
        assert status(result) == 0
        last = result.stderr.splitlines()[-1]
        assert last.startswith(f"kvdbctl: WARNING: {path} belongs to ")
        assert last.endswith(f" Before its start, run: chown -R {user} {path}")


def test_restore_into_an_own_directory_does_not_warn(
    backup: Path, tmp_path: Path
) -> None:
    one = ["--id", "1", "--cluster", "1=http://127.0.0.1:1"]
    result = run("snapshot", "restore", backup, "--data-dir", tmp_path / "1", *one)
    remark, accounts = result.stderr.splitlines()
    assert (status(result), "revision will jump" in remark) == (0, True)
    assert "authentication off" in accounts and "--initial-accounts" in accounts


@pytest.mark.parametrize("place", ["log", "store"])
@pytest.mark.parametrize("name", ["fsck", "dump"])
def test_inaccessible_files_are_not_taken_for_missing(
    member: Path, place: str, name: str
) -> None:
    shutil.rmtree(member / place)
    (member / place).symlink_to(place)  # stat fails, as without permission
    result = run(name, member)
    assert status(result) == 2
    assert "too many levels of symbolic links" in result.stderr


@pytest.mark.slow
def test_output_on_a_full_device(member: Path) -> None:
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [*PROGRAM, "dump", str(member)],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
    assert done.returncode == 2
    assert done.stderr == (
        "kvdbctl: the output cannot be written: no space left on device\n"
    )


@pytest.mark.slow
def test_output_to_a_closed_pipe(member: Path) -> None:
    ours, theirs = os.pipe()
    os.close(ours)
    try:
        done = subprocess.run(
            [*PROGRAM, "dump", str(member)],
            stdout=theirs,
            stderr=subprocess.PIPE,
            timeout=PATIENCE,
            check=False,
        )
    finally:
        os.close(theirs)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.parametrize("command", ["fsck", "dump"])
def test_the_directory_as_an_option(member: Path, command: str) -> None:
    assert status(run(command, "--data-dir", member)) == 0
    for words in ((), (member, "--data-dir", member)):
        with pytest.raises(click.UsageError, match="either DIRECTORY or --data-dir"):
            status(run(command, *words))
