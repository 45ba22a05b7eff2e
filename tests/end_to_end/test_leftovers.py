"""The members that a test starts do not outlive a test process that is killed."""

import os
import select
import signal
import subprocess
import sys
from contextlib import suppress

from tests.support import ROOT
from tests.support.processes import PATIENCE

PROGRAM = """
import pathlib, sys
from tests.support.processes import local_cluster
with local_cluster(pathlib.Path(sys.argv[1]), 1) as cluster:
    print(cluster.nodes[1].process.pid, flush=True)
    sys.stdin.read()
"""


def test_a_member_ends_with_the_process_that_started_it(tmp_path):
    command = [sys.executable, "-c", PROGRAM, tmp_path]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe) as tests:
        member = os.pidfd_open(int(tests.stdout.readline()))
        tests.kill()
    try:
        assert select.select([member], [], [], PATIENCE)[0], "the member still runs"
    finally:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(member, signal.SIGKILL)
        os.close(member)
