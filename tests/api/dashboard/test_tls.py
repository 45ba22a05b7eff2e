"""The dashboard of a member from `kvdbctl init`, which has TLS and accounts."""

import subprocess
import sys
from pathlib import Path

from tests.api.dashboard.browser import open_page
from tests.api.dashboard.elements import expect, open_key, see
from tests.api.dashboard.users import submit_login
from tests.support.processes import PATIENCE, Process, free_ports
from tests.support.steady import LONG_REQUESTS

KVDBCTL = Path(sys.executable).with_name("kvdbctl")
ADMIN = ("--profile", "kvdb-cluster/admin", "--timeout", PATIENCE)


def test_root_signs_in_and_edits_a_key(tmp_path, browser):
    def kvdbctl(*words):
        command = [KVDBCTL, *map(str, words)]
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    port, peer_port = free_ports(2)
    kvdbctl("init", "127.0.0.1", "--port", port, "--peer-port", peer_port)
    password = (tmp_path / "kvdb-cluster/admin/password").read_text().strip()
    directory = tmp_path / "kvdb-cluster/kvdb-127.0.0.1"
    member = Process(1, port, "", directory, ["--config", "kvdb.toml", *LONG_REQUESTS])
    member.start()
    try:
        kvdbctl(*ADMIN, "health", "--wait", PATIENCE)
        kvdbctl(*ADMIN, "put", "/app/k", "one")
        with open_page(browser, ignore_https_errors=True) as page:
            page.goto(f"https://127.0.0.1:{port}/_/ui/#/keys?prefix=%2Fapp%2F")
            submit_login(page, "root", password)
            expect(page.get_by_role("button", name="Signed in as root")).to_be_visible()
            see(page.locator("#live"), "Live")
            open_key(page, "/app/k")
            page.get_by_label("Value", exact=True).fill("two")
            page.get_by_role("button", name="Save").click()
            see(page.locator("#history"), "twocurrent")
        assert kvdbctl(*ADMIN, "get", "/app/k").strip() == "two"
    finally:
        member.kill()
