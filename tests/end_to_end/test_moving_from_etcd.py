"""
examples/rehearse-etcd-move.sh works, and what clients hold from before a move is still
valid after it.
"""

from __future__ import annotations

import base64
import json
import shutil
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.support import ROOT
from tests.support.console_docs import Shell, Step
from tests.support.processes import PATIENCE, ask, free_ports, until

SCRIPT = ROOT / "examples/rehearse-etcd-move.sh"

SHORT_TTL = 15
"""Seconds; long enough that the lease does not expire before the move is compared."""


def encoded(text):
    return base64.b64encode(text.encode()).decode()


class Program:
    """A client that knows one address, and holds revisions, leases and a lock."""

    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}/v3/"

    def call(self, method, **fields):
        answer = ask("POST", self.url + method, json.dumps(fields).encode())
        assert answer.status == 200, answer
        return answer.json()

    def put(self, key, value="", **fields):
        done = self.call("kv/put", key=encoded(key), value=encoded(value), **fields)
        return int(done["header"]["revision"])

    def get(self, key):
        return self.call("kv/range", key=encoded(key)).get("kvs", [None])[0]

    def put_if(self, key, target, **compared):
        compare = {"key": key, "target": target, "result": "EQUAL", **compared}
        put = {"request_put": {"key": key}}
        return self.call("kv/txn", compare=[compare], success=[put]).get("succeeded")

    def changes(self, key, after, count):
        """The types and revisions of the first events that a resumed watch gets."""
        create = {"key": encoded(key), "start_revision": after + 1}
        body = json.dumps({"create_request": create}).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        events = []
        with closing(opener.open(self.url + "watch", body, PATIENCE)) as stream:
            while len(events) < count:
                result = json.loads(stream.readline())["result"]
                assert not result.get("canceled"), result
                events += result.get("events", [])
        return [(e.get("type", "PUT"), int(e["kv"]["mod_revision"])) for e in events]

    def check_across(self, name, move):
        """Acquire things under `name`, call `move`, and use them."""
        watched = self.put(f"{name}/watched")
        unseen = self.put(f"{name}/watched")
        self.call("kv/deleterange", key=encoded(f"{name}/watched"))
        stale, current = self.put(f"{name}/counter"), self.put(f"{name}/counter")
        self.put(f"{name}/large", "x" * ((1 << 20) + 300))
        renewed = self.call("lease/grant", TTL=3600)["ID"]
        lock = self.call("lock/lock", name=encoded(f"{name}/lock"), lease=renewed)
        self.put(f"{name}/event", lease=self.call("lease/grant", TTL=SHORT_TTL)["ID"])
        # No key has the last revision, and yet the revision must not fall.
        last = self.put(f"{name}/deleted") + 1
        self.call("kv/deleterange", key=encoded(f"{name}/deleted"))
        before = self.call("kv/range", key="AA==", range_end="AA==")["kvs"]

        move()

        now = self.call("kv/range", key="AA==", range_end="AA==", revision=last)
        assert now["kvs"] == before
        written = self.put(f"{name}/watched")
        assert written in (last + 1, last + 2)  # the event may have expired
        assert self.changes(f"{name}/watched", watched, 3) == [
            ("PUT", unseen),
            ("DELETE", unseen + 1),
            ("PUT", written),
        ]
        counter = encoded(f"{name}/counter")
        assert not self.put_if(counter, "MOD", mod_revision=stale)
        assert self.put_if(counter, "MOD", mod_revision=current)

        assert self.call("lease/keepalive", ID=renewed)["result"]["TTL"] == "3600"
        rival = self.call("lease/grant", TTL=3600)["ID"]
        request = {"name": encoded(f"{name}/lock"), "lease": rival}
        queue = {"key": encoded(f"{name}/lock/"), "range_end": encoded(f"{name}/lock0")}
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(self.call, "lock/lock", **request)
            until(lambda: self.call("kv/range", **queue)["count"] == "2", "it waits")
            assert not waiting.done()
            self.call("lock/unlock", key=lock["key"])
            assert waiting.result()["key"] != lock["key"]
        until(lambda: self.get(f"{name}/event") is None, "the lease expires")


@pytest.mark.skipif(
    not (shutil.which("etcd") and shutil.which("etcdctl")),
    reason="etcd is not installed (Debian: etcd-server)",
)
def test_moving_from_etcd_and_back(tmp_path):
    names = ("CLIENTS", "OLD", "NEW", "ETCD_PEER_PORT", "KVDB_PEER_PORT")
    ports = dict(zip(names, map(str, free_ports(len(names))), strict=True))
    shell, program = Shell(tmp_path, {}, ports), Program(ports["CLIENTS"])

    def run(step, *output, status=0):
        shell.type([Step(f"bash '{SCRIPT}' {step}", list(output))], status=status)

    moved = ("...", "equal at revision ...", "red")
    try:
        run("to-kvdb", "Run the step start first.", status=1)
        run("start", "OK")
        run("start", "etcd is already running.", status=1)
        program.check_across("in", lambda: run("to-kvdb", *moved))
        program.check_across("back", lambda: run("to-etcd", *moved))
        run("stop")
        assert not list(tmp_path.glob("*.pid"))
    finally:
        shell.end()
