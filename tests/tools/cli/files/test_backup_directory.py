"""A directory with the backups of two clusters that have the same id."""

import pytest

from kvdb.core.backup.file_directory import newest_backup
from kvdb.core.backup.file_format import BadBackup
from kvdb.tools.cli.files.backup_directory import delete_oldest


def saved(directory, day, index):
    path = directory / f"kvdb-202701{day:02}T000000Z-{9:016x}-{index}.backup.age"
    path.touch()
    return path


def test_keep_neither_counts_nor_deletes_a_backup_that_is_ahead(tmp_path):
    trial, first, second, third = (
        saved(tmp_path, *one) for one in enumerate([100, 3, 4, 5], 1)
    )
    warnings = []
    assert delete_oldest(third, 2, warnings.append) == [first]
    assert sorted(tmp_path.iterdir()) == [trial, second, third]
    [warning] = warnings
    assert warning.startswith(f"{trial} is ahead")


def test_no_backup_is_the_newest_if_time_and_index_disagree(tmp_path):
    trial, later = saved(tmp_path, 1, 100), saved(tmp_path, 2, 3)
    with pytest.raises(BadBackup, match=f"{later.name}.*{trial.name}.*name one"):
        newest_backup(tmp_path)


@pytest.mark.parametrize("places", [[(1, 99), (1, 100)], [(1, 7), (2, 7)]])
def test_an_equal_time_or_index_is_no_disagreement(tmp_path, places):
    paths = [saved(tmp_path, *one) for one in places]
    assert newest_backup(tmp_path) == paths[-1]
