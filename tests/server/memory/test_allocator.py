"""Returning freed memory to the system."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
from twisted.internet.task import LoopingCall
from kvdb.server.process import set_up_process

def resident():
    return int(open("/proc/self/statm").read().split()[1]) * 4096 >> 20

reactor = set_up_process()
# The small blocks between the large ones keep the heap from shrinking at its end.
blocks = [b"x" * size for _ in range(1000) for size in (60_000, 600)]
before = resident()
del blocks[::2]

def stop_once_returned():
    if resident() < before - 30:
        reactor.stop()

LoopingCall(stop_once_returned).start(0.1)
reactor.callLater(60, reactor.stop)
reactor.run()
print(before - resident())
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="glibc is not installed")
def test_the_process_of_a_member_returns_memory_between_live_blocks():
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM])) > 30
