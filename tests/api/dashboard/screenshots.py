"""
The README's screenshot: `python -m tests.api.dashboard.screenshots docs/images`.

It shows three real, healthy members under load.
"""

from __future__ import annotations

import contextlib
import json
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from tests.api.dashboard.browser import PATIENCE_MS, chromium, open_page
from tests.support.processes import LocalCluster, Process, ask, local_cluster

WARM_SECONDS: Final = 45.0
"""How long a page runs before its screenshot, so that its charts have data."""

SAMPLE: Final = {
    "catalogue": b"id,name,price,7\n" * (1 << 16),
    "config/limits": b'{"requests_per_second": 500, "burst": 50, "users": {"ci": 20}}',
    "config/motd": "Grüße from the cluster".encode(),
    "config/features/search": b"on",
    "config/features/upload": b"off",
    "locks/leader-of-the-queue": b"worker-3",
    "services/api/10.0.0.7": b'{"port": 8443, "zone": "a"}',
    "services/api/10.0.0.8": b'{"port": 8443, "zone": "b"}',
    "sessions/4f1c": bytes(range(48)),
}


MANY: Final = 10_000
"""Number of keys in the store."""

KEYS_PER_REQUEST: Final = 100
"""Number of keys that one transaction writes while the store is filled."""


@contextlib.contextmanager
def load(node: Process) -> Iterator[None]:
    """Clients that read and write at a low rate."""
    done = threading.Event()

    def work() -> None:
        number = 0
        while not done.wait(0.02 if number % 500 < 300 else 0.008):
            number += 1
            with contextlib.suppress(OSError):
                if number % 3:
                    node.put(f"load/{number % 500}", b"x" * 200)
                else:
                    ask("GET", f"{node.url}/load/{number % 500}")

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def fill(node: Process) -> None:
    """Write keys, so that the store has a size and a history."""

    def put(pairs: dict[str, str]) -> None:
        puts = [{"put": key, "value": value} for key, value in pairs.items()]
        body = json.dumps({"then": puts}).encode()
        assert ask("POST", f"{node.url}/_/txn", body).status == 200

    for first in range(0, MANY, KEYS_PER_REQUEST):
        numbers = range(first, first + KEYS_PER_REQUEST)
        put({f"/jobs/{n % 25:02}/{n:05}": f'{{"tries": {n % 3}}}' for n in numbers})
    for burst in (20, 30, 40):
        limits = {"requests_per_second": 10 * burst, "burst": burst}
        put({"/config/limits": json.dumps(limits)})
    for key, value in SAMPLE.items():
        ask("PUT", f"{node.url}/{key}", value)


def take(browser: Any, cluster: LocalCluster, where: Path) -> None:
    """Take the screenshot."""
    where.mkdir(parents=True, exist_ok=True)
    leader = cluster.leader()
    fill(leader)
    with open_page(browser) as page, load(leader):
        page.goto(leader.url + "/_/ui/")
        page.locator("#headline", has_text="All 3").wait_for(timeout=PATIENCE_MS)
        page.wait_for_timeout(WARM_SECONDS * 1000)
        page.screenshot(path=where / "dashboard-healthy.png", full_page=True)


def main(where: str) -> None:
    """Start a cluster, and write its screenshot into the directory `where`."""
    with (
        tempfile.TemporaryDirectory() as directory,
        chromium() as browser,
        local_cluster(Path(directory), 3) as cluster,
    ):
        take(browser, cluster, Path(where))


if __name__ == "__main__":
    main(*sys.argv[1:])
