"""
A control plane of Kubernetes keeps running while its store moves from etcd to kvdb and
back, by the steps of docs/guides/etcd.md.

Whether anything lists again is observed in three places: the API server's audit log
for the informers of the controller manager and the scheduler, its metrics for its own
watch caches, and one `kubectl get --watch`, which never lists again.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Any

from attrs import define

from tests.judges.checks import Checks, wait
from tests.judges.cluster import Cluster
from tests.judges.control_plane import ControlPlane
from tests.judges.kubernetes import config_map, manifest, names, statuses
from tests.judges.load import grows, repeating
from tests.judges.programs import flags
from tests.support.processes import free_ports

PROGRAMS = Path(sys.executable).parent

AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "rules": [{"level": "Metadata", "verbs": ["list", "watch"]}],
}

CONTROLLERS = ("kube-controller-manager", "kube-scheduler")

KINDS = "namespaces,configmaps,secrets,serviceaccounts,clusterroles,deployments"
"""Kinds whose objects no controller changes once they have settled."""


class KvdbCluster(Cluster):
    """Members that are started with kvdb's own options."""

    def command(self, member: int) -> list[str]:
        options = {"port": self.ports[member], "history": 0}
        return [self.program, *flags(self._identity(member) | options)]

    def restore_command(self, member: int, snapshot: Path) -> list[str]:
        restore = [str(PROGRAMS / "kvdbctl"), "snapshot", "restore", str(snapshot)]
        return [*restore, "--revision-step=0", *flags(self._identity(member))]

    def _identity(self, member: int) -> dict[str, object]:
        return {
            "id": member + 1,
            "cluster": ",".join(self.peers.values()),
            "data-dir": self.directory / list(self.peers)[member],
        }


class EtcdCluster(Cluster):
    """Members of a real etcd."""

    def restore_command(self, member: int, snapshot: Path) -> list[str]:
        name, peer = list(self.peers.items())[member]
        options = {
            "name": name,
            "data-dir": self.directory / name,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(map("=".join, self.peers.items())),
        }
        beside = str(Path(self.program).parent)
        program = shutil.which("etcdutl", path=beside) or "etcdctl"
        return [program, "snapshot", "restore", str(snapshot), *flags(options)]


def output_of(*command: str) -> str:
    environment = {**os.environ, "ETCDCTL_API": "3"}
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def etcdctl(store: Cluster, *words: str) -> str:
    return output_of(
        "etcdctl", f"--endpoints={store.urls[0]}", "--command-timeout=60s", *words
    )


def revision_of(store: Cluster) -> int:
    return json.loads(etcdctl(store, "get", "x", "-wjson"))["header"]["revision"]


def restart(store: Cluster, ports: list[int]) -> None:
    """Stop all members, and start them with other client ports."""
    store.stop()
    store.ports = ports
    store.start(*range(len(ports)))


def move(old: Cluster, new: KvdbCluster | EtcdCluster) -> bool:
    """Move the data, and return whether the clusters were equal before the switch."""
    clients, members = old.ports, range(len(old.ports))
    old.stop(gently=False)
    restart(old, free_ports(len(members)))
    last, snapshot = revision_of(old), new.directory / "snapshot.db"
    etcdctl(old, "snapshot", "save", str(snapshot))
    # Each member is restored on a machine of its own, and so all at the same time.
    with ThreadPoolExecutor(len(members)) as pool:
        list(pool.map(lambda n: output_of(*new.restore_command(n, snapshot)), members))
    restart(new, free_ports(len(members)))
    revision = revision_of(new)
    read = ("get", "", "--prefix", f"--rev={revision}", "-wfields")
    there, here = (etcdctl(store, *read).splitlines()[4:] for store in (old, new))
    restart(new, clients)
    return revision >= last and there == here


@define
class Work:
    """The checks of a move."""

    plane: ControlPlane
    checks: Checks

    def fill(self) -> None:
        ask, maps = self.plane.ask, "namespaces/default/configmaps"
        made = statuses(
            lambda n: ask("POST", maps, config_map(f"map-{n}", "." * 1000)), 1000
        )
        gone = statuses(lambda n: ask("DELETE", f"{maps}/map-{n}"), 200)
        large = manifest(
            "Secret", "large", stringData={"a": secrets.token_hex(1 << 19)}
        )
        status = ask("POST", "namespaces/default/secrets", large).status
        assert (made, gone, status) == ({201: 1000}, {200: 200}, 201)
        self.plane.kubectl("create deploy app --image=app:1 --replicas=5")
        assert self.has_rolled_out()

    def has_rolled_out(self) -> bool:
        status = self.plane.kubectl("rollout status deploy/app --timeout=120s")
        return "successfully" in status

    def versions(self) -> dict[str, str]:
        """The resourceVersion of each object, by its uid, except those under load."""
        items = json.loads(self.plane.kubectl(f"get {KINDS} -A -o json"))["items"]
        return {
            one["uid"]: one["resourceVersion"]
            for one in (item["metadata"] for item in items)
            if not one.get("namespace", "").startswith("load-")
        }

    def informer_lists(self) -> Counter[str]:
        """How often controllers have listed each path, also by a streaming watch."""
        lists: Counter[str] = Counter()
        text = (self.plane.directory / "audit.log").read_text()
        for line in text.split("\n")[:-1]:
            event = json.loads(line)
            path, _, query = event["requestURI"].partition("?")
            if (
                event["stage"] == "RequestReceived"
                and event.get("userAgent", "").startswith(CONTROLLERS)
                and (event["verb"] == "list" or "sendInitialEvents=true" in query)
            ):
                lists[path] += 1
        return lists

    def cache_lists(self) -> int:
        """How often the API server has filled a watch cache from the store."""
        metrics = self.plane.kubectl("get --raw /metrics")
        pattern = r"^apiserver_watch_cache_initializations_total\S* (\d+)"
        return sum(map(int, re.findall(pattern, metrics, re.MULTILINE)))

    def across(self, way: str, old: Cluster, new: KvdbCluster | EtcdCluster) -> None:
        """Move the store under writes, and check what Kubernetes notices."""
        plane, checks = self.plane, self.checks
        maps, acknowledged = f"namespaces/load-{way}/configmaps", []

        def create(number: int) -> bool:
            is_made = plane.ask("POST", maps, config_map(str(number))).status == 201
            if is_made:
                acknowledged.append(time.monotonic())
            return is_made

        with plane.watching(f"load-{way}") as seen:
            versions, informers = self.versions(), self.informer_lists()
            caches = self.cache_lists()
            assert informers and caches, "the first lists were not observed"
            event = manifest("Event", way, involvedObject={"namespace": "default"})
            assert " created" in plane.kubectl("create -f -", event)
            with repeating(create, 0.05, threads=2) as made:
                wait(grows(made, 20), "objects are created")
                began = time.monotonic()
                checks.check(f"{way}: the clusters are equal", move(old, new))
                pause = time.monotonic() - began
                old.stop()
                checks.soon(f"{way}: writes go on", grows(made, 20), 120)
            events = "namespaces/default/events"
            checks.equal(
                f"{way}: the event is kept",
                plane.ask("GET", f"{events}/{way}").status,
                200,
            )
            listed = wait(lambda: names(plane.ask("GET", maps).json()), "a list")
            lost = set(map(str, made)) - set(listed)
            checks.equal(f"{way}: no acknowledged object is lost", lost, set())
            wanted = sorted(f"ADDED {name}" for name in listed if name.isdigit())
            checks.soon(
                f"{way}: one watch has seen each once", lambda: sorted(seen()) == wanted
            )
        changed = self.versions().items() ^ versions.items()
        checks.equal(f"{way}: every resourceVersion is unchanged", changed, set())
        plane.kubectl(f"set image deploy/app app=app:{way}")
        checks.check(f"{way}: controllers work", self.has_rolled_out())
        checks.soon(
            f"{way}: the event expires",
            lambda: plane.ask("GET", f"{events}/{way}").status == 404,
            120,
        )
        again = self.informer_lists() - informers
        checks.equal(f"{way}: no informer lists again", again, Counter())
        checks.equal(f"{way}: no watch cache lists again", self.cache_lists(), caches)
        gap = max(b - a for a, b in pairwise(sorted(acknowledged)))
        size = (new.directory / "snapshot.db").stat().st_size
        print(
            f"  {way}: {len(versions)} objects, a snapshot of {size / 1e6:.1f} MB; the"
            f" store paused for {pause:.1f} s, Kubernetes' writes for {gap:.1f} s",
            flush=True,
        )


def judge(
    store: Cluster, checks: Checks, programs: Mapping[str, str], to_kvdb: bool
) -> None:
    """
    @param store: a real etcd.
    @param programs: the path of each of `control_plane.PROGRAMS`.
    @param to_kvdb: False to move to another etcd, for comparison.
    """
    policy = store.directory / "audit-policy.json"
    policy.write_text(json.dumps(AUDIT_POLICY))
    options = {
        "audit-policy-file": policy,
        "audit-log-path": store.directory / "audit.log",
        # A compaction would make the watches of idle kinds list again on any store.
        "etcd-compaction-interval": "0",
        # Waiting for an event to expire also keeps the moves a minute apart.  Within
        # that time, a watch cache takes two elections for one long outage, and lists.
        "event-ttl": "65s",
    }
    with ExitStack() as stack:

        def cluster(kind: type[Cluster], program: str, name: str) -> Any:
            (store.directory / name).mkdir()
            urls = (f"http://127.0.0.1:{port}" for port in free_ports(len(store.peers)))
            peers = dict(zip(store.peers, urls, strict=True))
            return kind(program, store.directory / name, [], peers, stack)

        work = Work(ControlPlane(store, programs), checks)
        work.plane.start(stack, options)
        work.fill()
        if to_kvdb:
            moved = cluster(KvdbCluster, str(PROGRAMS / "kvdb"), "in")
        else:
            moved = cluster(EtcdCluster, store.program, "in")
        work.across("in", store, moved)
        work.across("back", moved, cluster(EtcdCluster, store.program, "back"))
