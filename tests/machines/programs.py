"""The example unit of `kvdbctl run`, and its role in the guide, under real systemd."""

from __future__ import annotations

import re

from tests.machines import containers
from tests.machines.site import ADMIN
from tests.support import ROOT
from tests.support.processes import until

UNIT = ROOT / "examples/registered-server.service"

SERVER = """#!/usr/bin/python3
import http.server, os, pathlib, signal
os.chdir("/var/lib/web")
signal.signal(signal.SIGHUP, lambda *_: pathlib.Path("reloaded").touch())
pathlib.Path("health").write_text(os.environ["GREETING"])
handler = http.server.SimpleHTTPRequestHandler
handler.log_message = lambda *_: None
http.server.HTTPServer(("127.0.0.1", 8080), handler).serve_forever()
"""

CURL = """#!/usr/bin/python3
import sys, urllib.request
urllib.request.urlopen("http://" + sys.argv[-1])
"""
"""Stands in for `curl -fs`, which the stock machines lack."""


def _install_unit(site):
    machines, guide = site.machines, (ROOT / "docs/guides/kvdbctl.md").read_text()
    for words in (
        *re.findall(r"(?m)^\$ kvdbctl (role .*)", guide),
        "user add web --role web < kvdb-cluster/admin/password",
        "put /config/web/greeting hello",
    ):
        site.type(f"{ADMIN} {words}")
    admin = machines.home() / "kvdb-cluster/admin"
    urls = [f"https://{host}:12380" for host in site.options]
    for name, text in {
        "/etc/systemd/system/web.service": UNIT.read_text(),
        "/etc/web/kvdb.toml": f"endpoints = {urls}\ncacert = 'ca.crt'\nuser = 'web'\n"
        "password-file = 'password'\n",
        "/etc/web/ca.crt": (admin / "ca.crt").read_text(),
        "/etc/web/password": (admin / "password").read_text(),
        "/opt/web/server": SERVER,
        "/usr/local/bin/curl": CURL,
    }.items():
        path = machines.containers[containers.ADMIN].path(name)
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    machines.as_root(
        containers.ADMIN,
        "useradd --system --create-home --home-dir /var/lib/web web\n"
        "chmod +x /opt/web/server /usr/local/bin/curl\n"
        "ln -sf /opt/kvdb/bin/kvdbctl /usr/local/bin/\n"
        "systemctl daemon-reload",
    )


def run_program(site):
    """Take a registered server through a reload, sickness and an outage."""

    def root(script):
        return site.machines.as_root(containers.ADMIN, script).strip()

    def is_listed():
        return site.machines.type(f"{ADMIN} list /services/web/ --count").strip() == "1"

    def journal():
        return root("journalctl -o cat -u web")

    def tell_majority(verb):
        for host in list(site.options)[1:]:
            site.machines.as_root(host, f"systemctl {verb} kvdb")

    _install_unit(site)
    root("systemctl start web")
    until(is_listed, "the server is registered")
    assert root("cat /var/lib/web/health") == "hello"
    root("systemctl reload web")
    until(lambda: "reloaded" in root("ls /var/lib/web"), "the server has reloaded")
    root("rm /var/lib/web/health")
    until(lambda: not is_listed(), "the sick server is removed")
    root("install --owner web /dev/null /var/lib/web/health")
    until(is_listed, "the server is back")
    tell_majority("stop")
    until(lambda: "may have expired" in journal(), "the outage is reported")
    tell_majority("start")
    until(lambda: journal().endswith("is registered"), "the return is reported")
    assert is_listed()
    assert "possibly stale" not in journal()
    assert root("systemctl show --value -p NRestarts web") == "0"
    root("systemctl stop web")
    assert not is_listed()
    assert root("systemctl show --value -p Result web") == "success"
