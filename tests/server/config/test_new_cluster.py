"""The file in the data directory that makes a member with `--join` a founder."""

import pytest
from twisted.python.usage import UsageError

from kvdb.core.wal.aside import NEW_CLUSTER_FILE
from tests.server.config.command_lines import settings

A, B, C = (f"http://{host}:12379" for host in "abc")
FILE = f'cluster = ["{B}", "{A}"]\ncluster-token = "t"\n'


def settings_with(directory, text, *more):
    (directory / NEW_CLUSTER_FILE).write_bytes(text.encode())
    own = [f"--peer-url={A}", f"--cluster={A},{C}", f"--data-dir={directory}"]
    return settings(*own, *more)


@pytest.mark.parametrize("text", [FILE, "\ufeff" + FILE.replace("\n", "\r\n")])
def test_the_file_names_the_founders(tmp_path, text):
    found = settings_with(tmp_path, text, "--join", "--cluster-token=t")
    assert (found.join, found.cluster) == (False, {1: B, 2: A})


@pytest.mark.parametrize("token", [["--cluster-token=later"], []])
def test_the_file_of_another_attempt_does_not_count(tmp_path, token):
    found = settings_with(tmp_path, FILE, "--join", *token)
    assert (found.join, found.cluster) == (True, {1: A, 2: C})


@pytest.mark.parametrize(
    ("text", "reason"),
    [("", "requires both"), ("cluster = [", "line"), (FILE + "port = 1", "unknown")],
)
def test_a_damaged_file_is_named(tmp_path, text, reason):
    with pytest.raises(UsageError, match=f"{NEW_CLUSTER_FILE}.*({reason}|TOML)"):
        settings_with(tmp_path, text, "--join", "--cluster-token=t")
