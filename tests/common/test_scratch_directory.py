"""A temporary directory that does not outlive its process."""

import os
import signal
import subprocess
import sys

from kvdb.common.scratch_directory import scratch_directory
from tests.support.processes import until

KILLED = """
import os, signal
from kvdb.common.scratch_directory import scratch_directory

with scratch_directory() as path:
    os.mkdir(f"{path}/store")
    os.killpg(0, signal.SIGKILL)
"""


def test_it_is_removed_at_the_end_of_the_block():
    with scratch_directory() as path:
        os.mkdir(f"{path}/store")
    assert not os.path.exists(path)


def test_it_is_removed_when_the_process_group_is_killed(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", KILLED],
        env=os.environ | {"TMPDIR": str(tmp_path)},
        start_new_session=True,
        check=False,
    )
    assert done.returncode == -signal.SIGKILL
    until(lambda: not os.listdir(tmp_path), "the directory is removed")
