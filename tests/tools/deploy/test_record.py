"""The formats of `cluster.toml`."""

import re
import tarfile

import pytest
from attrs import evolve

from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import RECORD_FORMAT, read_record, read_toml, record_text
from kvdb.tools.deploy.templates import member_options
from tests.releases.samples import HOSTS, SAMPLES, WITH_ADMINISTRATOR


@pytest.mark.parametrize("commit", WITH_ADMINISTRATOR)
def test_the_file_of_each_release_opens(commit, tmp_path):
    path = tmp_path / "cluster.toml"
    with tarfile.open(SAMPLES / f"{commit}.tar.xz") as sample:
        path.write_bytes(sample.extractfile("kvdb-cluster/admin/cluster.toml").read())
    record = read_record(path)
    assert [one.host for one in record.machines if not one.replica] == HOSTS
    path.write_text(record_text(record))
    assert read_toml(path)["format"] == RECORD_FORMAT
    assert read_record(path) == record


@pytest.mark.parametrize(
    ("number", "reason"),
    [(RECORD_FORMAT + 1, "upgrade kvdbctl"), (0, "damaged"), ("true", "damaged")],
)
def test_an_unknown_format_is_refused(tmp_path, number, reason):
    path = tmp_path / "cluster.toml"
    path.write_text(f"format = {number}\na-later-field = 1\n")
    with pytest.raises(DeployError, match=reason):
        read_record(path)


@pytest.mark.parametrize(
    ("top", "shared", "own", "addresses"),
    [
        ("", {"host": "a"}, {}, ["a", "a"]),
        ("", {}, {"host": "a"}, ["a", None]),
        ("", {"host": "a"}, {"host": "b"}, ["b", "a"]),
        ("", {"host": "a"}, {"host": False}, [None, "a"]),
        ("", {"host": "a"}, {"listen-host": "b"}, ["b", "a"]),
        ("", {"host": "a", "listen-host": "b"}, {}, ["b", "b"]),
        ("", {"host": "a", "listen-host": "b"}, {"listen-host": False}, ["a", "b"]),
        ("", {"listen-host": "a"}, {"host": "b"}, ["a", "a"]),
        ("a", {"host": "b"}, {"host": "c"}, ["a", "a"]),
        ("a", {"host": "b", "listen-host": False}, {}, ["b", "b"]),
    ],
)
def test_host_becomes_listen_host_and_no_member_moves(
    tmp_path, record, top, shared, own, addresses
):
    path, dropped = tmp_path / "cluster.toml", {"log-namespaces": "0.1.0"}
    machines = [evolve(record.machines[0], options=own | dropped), record.machines[1]]
    stored = evolve(
        record, listen_host=top, options=shared | dropped, machines=machines
    )
    path.write_text(record_text(stored))
    read = read_record(path)
    members = [member_options(read, one) for one in read.machines]
    assert [one.get("listen-host") for one in members] == addresses
    assert not any({"host", "log-namespaces"} & one.keys() for one in members)


def test_the_nightly_backup_is_in_the_file_only_while_it_is_on(tmp_path, record):
    path, text = tmp_path / "cluster.toml", record_text(record)
    assert "nightly" not in text
    path.write_text(f"nightly-backup = true\n{text}")
    path.write_text(record_text(read_record(path)))
    assert read_record(path).nightly_backup
    path.write_text(f"nightly-backup = false\n{text}")
    assert record_text(read_record(path)) == text


@pytest.mark.parametrize("table", ["\n[options]\n", "\n[[machines]]\n"])
def test_a_misplaced_nightly_backup_is_explained(tmp_path, record, table):
    path, text = tmp_path / "cluster.toml", record_text(record)
    path.write_text(text.replace(table, f"{table}nightly-backup = true\n"))
    with pytest.raises(DeployError, match="to the top"):
        read_record(path)


def test_keep_release_is_in_the_file_only_where_it_is_set(tmp_path, record):
    path, text = tmp_path / "cluster.toml", record_text(record)
    assert "keep-release" not in text
    path.write_text(f"{text}keep-release = true\n")
    assert record_text(read_record(path)) == path.read_text()


@pytest.mark.parametrize("before", ["format = ", "\n[[machines]]"])
def test_a_misplaced_keep_release_is_explained(tmp_path, record, before):
    path, text = tmp_path / "cluster.toml", record_text(record)
    path.write_text(text.replace(before, f"keep-release = true\n{before}", 1))
    with pytest.raises(DeployError, match="directly below"):
        read_record(path)


@pytest.mark.parametrize(
    "value", ['"5"', "5", "0", "1.5", "true", "[5]", '["a"]', "{a = 1}", "2026-12-17"]
)
def test_no_mistake_is_described_in_pythons_words(tmp_path, record, value):
    path, lines = tmp_path / "cluster.toml", record_text(record).splitlines()
    extra = ["backup-url", "source", "release", "certificate-names", "nightly-backup"]
    texts = [f"{name} = {value}\n{record_text(record)}" for name in extra]
    texts += [
        f"{record_text(record)}{name} = {value}" for name in ("replica", "options")
    ]
    for number, line in enumerate(lines):
        if found := re.match(r"[\w-]+ = ", line):
            for new in ("", found[0] + value):
                texts.append("\n".join([*lines[:number], new, *lines[number + 1 :]]))
    messages = []
    for text in texts:
        path.write_text(text)
        try:
            read_record(path)
        except DeployError as error:
            messages.append(str(error).removeprefix(str(path)))
    assert " is damaged: port is missing" in messages
    assert " is damaged: a machine's peer-port is missing" in messages
    assert not [one for one in messages if re.search(r"class|object|_|\(got|<", one)]


def test_a_syntax_error_gets_its_hint(tmp_path):
    path = tmp_path / "cluster.toml"
    path.write_text('certificate-names =\xa0["db.test"]\n', "utf-8")
    with pytest.raises(DeployError, match=r"invalid TOML.*U\+00A0"):
        read_record(path)
