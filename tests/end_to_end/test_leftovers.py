"""The members that a test starts do not outlive a test process that is killed."""

import os
import signal
import subprocess
import sys

from tests.support import ROOT
from tests.support.host import has_ended, until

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
        member = int(tests.stdout.readline())
        tests.kill()
    try:
        until(lambda: has_ended(member), "the member ends")
    finally:
        if not has_ended(member):
            os.kill(member, signal.SIGKILL)
