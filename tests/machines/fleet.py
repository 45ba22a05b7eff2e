"""
Runs on the administrator's machine: clients that each hold a lock and add to a counter,
until its input ends.  It fails if a call does, a lock is lost, or the sum is wrong.

    python fleet.py 20

It prints a line when all clients hold their locks, and the sum at its end.
"""

import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

from kvdb.client.sync import Client

PROFILE = "kvdb-cluster/client-app"
PREFIX = f"/app/{uuid.uuid4().hex}"
PAUSE_SECONDS = 1

has_ended = threading.Event()


def work(number, all_hold):
    """Return how many additions were acknowledged."""
    added = 0
    # The end of the block raises if the lock was lost.
    with (
        Client(profile=PROFILE, timeout=60) as client,
        client.lock(f"{PREFIX}/locks/{number}"),
    ):
        all_hold.wait()
        while not has_ended.wait(PAUSE_SECONDS):
            client.counter(f"{PREFIX}/sum").add()
            added += 1
    return added


if __name__ == "__main__":
    size = int(sys.argv[1])
    all_hold = threading.Barrier(size + 1, timeout=60)
    with ThreadPoolExecutor(size) as pool:
        clients = [pool.submit(work, number, all_hold) for number in range(size)]
        all_hold.wait()
        print("all hold their locks", flush=True)
        sys.stdin.read()
        has_ended.set()
    total = sum(one.result() for one in clients)
    with Client(profile=PROFILE, timeout=60) as client:
        assert int(client.get(f"{PREFIX}/sum").value) == total
    print(total)
