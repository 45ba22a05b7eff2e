"""Two processes of examples/web_service.py outlast kvdb's outages, and a typo."""

import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress

import pytest

from kvdb.client.sync import Client
from kvdb.core.access.initial import render
from tests.end_to_end.mixed_cluster import secure
from tests.support import ROOT
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE, LocalCluster, ask, free_ports, until

SETTINGS = {"greeting": "welcome", "is_open": True}


class Service:
    """The example under uvicorn, as the user `shop`."""

    def __init__(self, stack, directory, profile):
        [self.port] = free_ports(1)
        self._log = directory / f"service-{self.port}.log"
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
        environment |= {"KVDB_PROFILE": str(profile), "REPORT_SECONDS": "1"}
        command = [sys.executable, "-m", "uvicorn", "--app-dir", ROOT / "examples"]
        command += ["web_service:app", "--port", str(self.port), "--no-access-log"]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                command, env=environment, stdout=log, stderr=log
            )
        stack.callback(lambda: print(self.log[-3000:]))
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    @property
    def log(self):
        return self._log.read_text()

    def get(self, path):
        return ask("GET", f"http://127.0.0.1:{self.port}{path}")

    def is_up(self):
        assert self.process.poll() is None, "the service has ended"
        with suppress(OSError):
            return self.get("/health").status == 200
        return False


@contextmanager
def requests_to(services):
    """Send requests all the time, and count the distinct responses of the page."""
    seen, is_over = Counter(), threading.Event()

    def send():
        while not is_over.wait(0.01):
            for service in services:
                try:
                    page, health = service.get("/"), service.get("/health")
                    seen[page.status, health.status, page.body] += 1
                except OSError as error:
                    seen[repr(error)] += 1

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield seen
    finally:
        is_over.set()
        thread.join()


@pytest.fixture
def cluster(tmp_path):
    """Three members with TLS and accounts, as from `kvdbctl init`."""
    (tmp_path / "accounts.toml").write_text(render({"root": "apple"}))
    cluster = LocalCluster(tmp_path, ["--initial-accounts=accounts.toml"])
    cluster.prepare(3, "https")
    secure(cluster)
    for node in cluster.nodes.values():
        node.login = {"Authorization": "Bearer root.apple"}
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.end()


def write_profile(cluster, user, password):
    (cluster.directory / f"{user}.password").write_text(password)
    path = cluster.directory / f"{user}.toml"
    path.write_text(
        f"endpoints = {[node.url for node in cluster.nodes.values()]}\n"
        "cacert = 'ca/ca.pem'\n"
        f"user = '{user}'\npassword-file = '{user}.password'\n"
    )
    return path


@pytest.fixture
def root(cluster):
    """The administrator's client, once the user `shop` has a role for one prefix."""
    profile = write_profile(cluster, "root", "apple")

    def kvdbctl(line):
        command = [KVDBCTL, f"--profile={profile}", f"--timeout={PATIENCE}"]
        return subprocess.check_output([*command, *line.split()], text=True)

    kvdbctl("role add shop")
    kvdbctl("role grant shop readwrite /shop/")
    write_profile(cluster, "shop", kvdbctl("user add shop --role shop --generate"))
    with Client(profile=profile, timeout=PATIENCE) as client:
        yield client


def test_the_service_outlasts_outages_and_a_typo(cluster, root, tmp_path):
    for name, value in {**SETTINGS, "requests_per_minute": 10**9}.items():
        root.put(f"/shop/settings/{name}", str(value))
    with ExitStack() as stack:
        services = [Service(stack, tmp_path, tmp_path / "shop.toml") for _ in "ab"]
        until(lambda: all(one.is_up() for one in services), "both serve")

        def periods():
            return re.findall(r"report of (\d+)", "".join(one.log for one in services))

        def wait_for_reports():
            before = len(periods())
            until(lambda: len(periods()) >= before + 3, "reports are sent")

        def wait_for_log(text):
            until(lambda: all(text in one.log for one in services), f"both log {text}")

        with requests_to(services) as seen:
            wait_for_reports()
            killed = cluster.leader()
            killed.kill()
            wait_for_reports()

            hung = next(one for one in cluster.nodes.values() if one is not killed)
            hung.signal(signal.SIGSTOP)
            wait_for_log("without a shared rate limit")
            wait_for_log("could not claim")
            before = seen.total()
            until(lambda: seen.total() > before + 100, "requests are served")
            hung.signal(signal.SIGCONT)
            killed.start()
            wait_for_reports()

            root.put("/shop/settings/is_open", "Ture")
            wait_for_log("not using the new /shop/settings/")
            late = Service(stack, tmp_path, tmp_path / "shop.toml")
            assert late.process.wait(PATIENCE) != 0 and "is_open" in late.log
            wait_for_reports()
        assert set(seen) == {(200, 200, b'{"greeting":"welcome","is_open":true}')}

        def is_limited(service):
            root.put(f"/shop/rate/{int(time.time() // 60)}/127.0.0.1", str(10**9))
            return service.get("/").status == 429

        until(lambda: all(map(is_limited, services)), "the shared limit holds again")
        for one in services:
            one.process.terminate()
            one.process.wait(PATIENCE)
            assert "Application shutdown complete" in one.log
            assert "Traceback" not in one.log and "Ture" not in one.log
        assert len(set(periods())) == len(periods())


def test_the_examples_own_tests_pass_in_a_users_project(tmp_path):
    for name in ("web_service.py", "test_web_service.py"):
        shutil.copy(ROOT / "examples" / name, tmp_path)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:schemathesis"]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0 and "5 passed" in done.stdout, done.stdout
