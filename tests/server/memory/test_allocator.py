"""Returning freed memory to the system."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock
from kvdb.server.memory.allocator import TRIM_SECONDS, Trimmer

def resident():
    return int(open("/proc/self/statm").read().split()[1]) * 4096 >> 20

clock = Clock()
Trimmer(clock, maybeDeferred).startService()
# The small blocks between the large ones keep the heap from shrinking at its end.
blocks = [b"x" * size for _ in range(1000) for size in (60_000, 600)]
del blocks[::2]
before = resident()
clock.advance(TRIM_SECONDS)
print(before - resident())
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="glibc is not installed")
def test_memory_between_live_blocks_is_returned():
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM])) > 30
