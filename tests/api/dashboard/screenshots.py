"""
Screenshots for the manual: `python -m tests.api.dashboard.screenshots docs/images`.

The screenshots show real members under load, first healthy and then with a new member
waiting to start.  They also show the page of keys: with 10,000 keys and a value of 1
MiB, with a key's history, with a conflict, with a key that expires, on a phone, and for
a read-only user.  The sizes of prefixes, the page Top, continuous backup and a member
without a majority are each shown on a desktop and on a phone.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from tests.api.dashboard.browser import PATIENCE_MS, PHONE, chromium, open_page
from tests.support.access_files import cheap
from tests.support.processes import LocalCluster, Process, ask, local_cluster, until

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
"""Number of keys in the tree."""

KEYS_PER_REQUEST: Final = 100
"""Number of keys that one transaction writes while the tree is filled."""

ROLES: Final = f"""
[roles.on-call]
read = ["/config/", "/services/"]
metrics = true

[roles.operator]
read = ["/"]
write = ["/"]
admin = true

[users.mia]
secret = "{cheap(b"mia")}"
roles = ["on-call"]

[users.root]
secret = "{cheap(b"root")}"
roles = ["operator"]
"""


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


def fill(node: Process, headers: dict[str, str] | None = None) -> None:
    """Write the keys of the tree, and some changes of one of them."""

    def put(pairs: dict[str, str]) -> None:
        puts = [{"put": key, "value": value} for key, value in pairs.items()]
        body = json.dumps({"then": puts}).encode()
        assert ask("POST", f"{node.url}/_/txn", body, headers).status == 200

    for first in range(0, MANY, KEYS_PER_REQUEST):
        numbers = range(first, first + KEYS_PER_REQUEST)
        put({f"/jobs/{n % 25:02}/{n:05}": f'{{"tries": {n % 3}}}' for n in numbers})
    for burst in (20, 30, 40):
        limits = {"requests_per_second": 10 * burst, "burst": burst}
        put({"/config/limits": json.dumps(limits)})
    for key, value in SAMPLE.items():
        ask("PUT", f"{node.url}/{key}", value, headers)


def _headline(page: Any, text: str) -> None:
    page.locator("#headline", has_text=text).wait_for(timeout=PATIENCE_MS)


def take(browser: Any, cluster: LocalCluster, where: Path) -> None:
    """Take all screenshots."""
    where.mkdir(parents=True, exist_ok=True)
    leader = cluster.leader()
    fill(leader)
    dashboard = leader.url + "/_/ui/"

    def shoot(page: Any, name: str) -> None:
        page.screenshot(path=where / f"dashboard-{name}.png", full_page=True)

    with open_page(browser) as page, load(leader):
        page.goto(dashboard)
        _headline(page, "All 3")
        page.wait_for_timeout(WARM_SECONDS * 1000)
        shoot(page, "healthy")

        joining = cluster.join(4)
        ask("POST", f"{leader.url}/4", joining.peer_url.encode())
        page.locator('#members tr[data-id="4"] .badge', has_text="learner").wait_for()
        page.wait_for_timeout(1500)
        shoot(page, "joining")
    take_keys(browser, leader, where)
    take_conflict(browser, leader, where)
    take_expiring(browser, leader, where)


def take_keys(browser: Any, node: Process, where: Path) -> None:
    """The tree, a key with its history, and both on a phone."""

    def visit(page: Any) -> None:
        page.goto(node.url + "/_/ui/#/keys")
        page.locator("#live", has_text="Live").wait_for()
        page.get_by_role("button", name="/config/").click()
        page.get_by_role("button", name="/config/limits").wait_for()

    with open_page(browser) as page:
        visit(page)
        page.get_by_role("button", name="/services/").click()
        page.get_by_role("button", name="/jobs/", exact=True).click()
        page.get_by_role("button", name="/jobs/00/").wait_for()
        page.screenshot(path=where / "dashboard-keys.png")
    shots: list[tuple[str, dict[str, Any]]] = [
        ("history", {}),
        ("phone-keys", {"viewport": PHONE, "color_scheme": "dark"}),
    ]
    for name, options in shots:
        with open_page(browser, **options) as page:
            visit(page)
            if name == "history":
                page.get_by_role("button", name="/config/limits").click()
                page.locator("#history", has_text="current").wait_for()
            page.screenshot(path=where / f"dashboard-{name}.png", full_page=True)


def take_reader(browser: Any, directory: Path, where: Path) -> None:
    """The page of a user with a role for some prefixes."""
    roles = directory / "access.toml"
    roles.write_text(ROLES)
    with local_cluster(directory, 1, "--access-file", str(roles)) as cluster:
        node = cluster.nodes[1]
        fill(node, {"Authorization": "Bearer root.root"})
        with open_page(browser) as page:
            page.goto(node.url + "/_/ui/#/keys")
            page.get_by_label("User", exact=True).fill("mia")
            page.get_by_label("Password", exact=True).fill("mia")
            page.locator("#login").get_by_role("button", name="Sign in").click()
            page.get_by_role("button", name="/config/").click()
            page.get_by_role("button", name="/config/limits").click()
            page.locator("#history", has_text="current").wait_for()
            page.screenshot(path=where / "dashboard-reader.png", full_page=True)


def take_conflict(browser: Any, node: Process, where: Path) -> None:
    """A key that another client changed while it was edited."""
    with open_page(browser) as page:
        page.goto(node.url + "/_/ui/#/keys?prefix=/config/&key=/config/motd")
        page.locator("#history", has_text="current").wait_for()
        page.locator("#detail-value").fill("Maintenance on Friday")
        node.put("config/motd", b"Maintenance on <b>Monday</b>")
        page.locator(".theirs pre").wait_for()
        page.locator("#history", has_text="Monday").wait_for()
        path = where / "dashboard-conflict.png"
        page.screenshot(path=path, full_page=True, animations="disabled")


def take_expiring(browser: Any, node: Process, where: Path) -> None:
    """A service that has registered again after its first lease expired."""
    key = "services/web/10.0.0.9"
    value = b'{"port": 8080, "zone": "a"}'
    ask("PUT", f"{node.url}/{key}?ttl=1", value)
    until(lambda: node.get(key) is None, "the key expires")
    ask("PUT", f"{node.url}/{key}?ttl=60", value)
    ask("PUT", f"{node.url}/services/web/10.0.0.10?ttl=60", value)
    with open_page(browser) as page:
        page.goto(f"{node.url}/_/ui/#/keys?prefix=/services/web/&key=/{key}")
        page.locator("#history", has_text="expired").wait_for()
        page.locator("#list-total", has_text="In all").wait_for()
        page.screenshot(path=where / "dashboard-expiring.png", full_page=True)


def take_both(
    browser: Any, url: str, path: Path, prepare: Callable[[Any], Any]
) -> None:
    """
    One view on a desktop, and in the dark theme on a phone.

    @param prepare: waits for the page, and returns the element to show; None for all.
    """
    phone = path.with_name(path.name.replace("dashboard-", "dashboard-phone-"))
    shots: list[tuple[Path, dict[str, Any]]] = [
        (path, {}),
        (phone, {"viewport": PHONE, "color_scheme": "dark"}),
    ]
    for file, options in shots:
        with open_page(browser, **options) as page:
            page.goto(url)
            part = prepare(page)
            if part is None:
                page.screenshot(path=file, full_page=True, animations="disabled")
            else:
                part.screenshot(path=file)


def take_top(browser: Any, node: Process, where: Path) -> None:
    """The page Top under load, with a watcher that reads nothing."""

    def wait_for_rates(page: Any) -> None:
        page.locator("#top-note", has_text="averaged").wait_for()
        for key in SAMPLE:
            ask("GET", f"{node.url}/{key}")
        page.wait_for_timeout(4000)
        page.locator("#top-watchers tr").first.wait_for()

    address = ("127.0.0.1", int(node.url.rpartition(":")[2]))
    with socket.create_connection(address) as watcher, load(node):
        watcher.sendall(b"GET /_/watch?prefix=/ HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        watcher.recv(1)
        for number in range(18):
            node.put(f"reports/{number:02}", b"x" * (1 << 20))
        url = node.url + "/_/ui/#/top"
        take_both(browser, url, where / "dashboard-top.png", wait_for_rates)


def take_operations(browser: Any, directory: Path, where: Path) -> None:
    """Top, the sizes of prefixes, continuous backup, and the loss of the majority."""

    def open_tree(page: Any) -> None:
        page.get_by_role("button", name="/config/").click()
        page.locator("#keys tr", has_text="features").get_by_text(" B").wait_for()

    def open_stale_key(page: Any) -> None:
        page.locator("#stale").wait_for()
        page.locator("#history", has_text="current").wait_for()
        page.locator("#list-total", has_text="In all").wait_for()

    def backup_in(state: str) -> Callable[[Any], Any]:
        return lambda page: page.locator(f"#continuous[data-state={state}]")

    backups = directory / "backups"
    with local_cluster(directory, 3, "--backup-url", str(backups)) as cluster:
        node = cluster.leader()
        dashboard = node.url + "/_/ui/"

        def shoot(name: str, view: str, prepare: Callable[[Any], Any]) -> None:
            path = where / f"dashboard-{name}.png"
            take_both(browser, dashboard + view, path, prepare)

        fill(node)
        take_top(browser, node, where)
        shoot("sizes", "#/keys", open_tree)
        shoot("backup", "#/", backup_in("good"))
        backups.rename(directory / "unmounted")
        backups.touch()  # a file in the place of the directory makes every upload fail
        node.put("config/features/upload", b"on")
        shoot("backup-failing", "#/", backup_in("bad"))
        for other in cluster.nodes.values():
            if other is not node:
                other.kill()
        shoot("no-majority", "#/", lambda page: page.locator("#stale").wait_for())
        shoot("stale", "#/keys?prefix=/config/&key=/config/limits", open_stale_key)


def main(where: str) -> None:
    """Parse the command line and take the screenshots."""
    with (
        tempfile.TemporaryDirectory() as directory,
        tempfile.TemporaryDirectory() as apart,
        tempfile.TemporaryDirectory() as backed_up,
        chromium() as browser,
        local_cluster(Path(directory), 3) as cluster,
    ):
        take(browser, cluster, Path(where))
        take_reader(browser, Path(apart), Path(where))
        take_operations(browser, Path(backed_up), Path(where))


if __name__ == "__main__":
    main(*sys.argv[1:])
