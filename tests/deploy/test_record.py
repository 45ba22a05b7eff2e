"""The formats of `cluster.toml`."""

import tarfile

import pytest

from kvdb.deploy.errors import DeployError
from kvdb.deploy.record import RECORD_FORMAT, read_record, read_toml, record_text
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
