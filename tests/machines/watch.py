"""
Runs on the administrator's machine, and reads `/greeting` from each named host until
its input ends.  It then prints as JSON how often each has found the key, or denied it.

    python watch.py db1 db2

It logs in as root, whom an empty cluster from the same directory would know too.
"""

import json
import sys
import threading
from collections import Counter
from contextlib import suppress

from kvdb.client.sync import Client

PROFILE = "kvdb-cluster/admin"
PAUSE_SECONDS = 1

seen = {"found": Counter(), "empty": Counter()}
has_ended = threading.Event()


def read(host):
    # Machines are down, and the profile is lost or replaced, so any error is expected.
    with (
        suppress(Exception),
        Client(f"https://{host}:12380", profile=PROFILE, timeout=2) as client,
    ):
        # A stale read also gets an answer from a member that has no majority.
        value = client.get("/greeting", default=None, stale=True)
        seen["empty" if value is None else "found"][host] += 1


def watch(host):
    while not has_ended.wait(PAUSE_SECONDS):
        read(host)
    read(host)


if __name__ == "__main__":
    threads = [threading.Thread(target=watch, args=[host]) for host in sys.argv[1:]]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    has_ended.set()
    for thread in threads:
        thread.join()
    print(json.dumps(seen))
