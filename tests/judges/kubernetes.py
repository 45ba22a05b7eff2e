"""
A control plane of Kubernetes at work: first a fixed amount, for which the processor
time of the store is printed; then writes while members are killed.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

from attrs import frozen

from tests.judges.checks import Checks, wait
from tests.judges.cluster import Cluster
from tests.judges.control_plane import ControlPlane
from tests.judges.load import grows, repeating
from tests.support.processes import Answer


def manifest(kind: str, name: str, api: str = "v1", **fields: object) -> dict[str, Any]:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}


def config_map(name: str, value: str = "") -> dict[str, Any]:
    return manifest("ConfigMap", name, data={"value": value})


def statuses(request: Callable[[int], Answer], count: int) -> Counter[int]:
    """Send requests from eight clients."""
    with ThreadPoolExecutor(8) as pool:
        return Counter(answer.status for answer in pool.map(request, range(count)))


def names(listed: dict[str, Any]) -> list[str]:
    return [item["metadata"]["name"] for item in listed.get("items", ())]


@frozen
class Work:
    """The checks, by subject."""

    plane: ControlPlane
    checks: Checks

    def says(
        self, name: str, words: str, text: str, given: object = None, times: int = 1
    ) -> None:
        """Check that kubectl prints a text so many times."""
        printed = self.plane.kubectl(words, given)
        self.checks.check(name, printed.count(text) == times, printed)

    def rolls_out(self, name: str, words: str) -> None:
        """Check that a change of the deployment `app` reaches all its pods."""
        printed = self.plane.kubectl(words)
        assert printed.startswith("deployment.apps/app "), printed
        self.says(name, "rollout status deploy/app --timeout=120s", "successfully")

    def objects(self) -> None:
        kubectl, says = self.plane.kubectl, self.says
        for probe in ("/healthz", "/readyz", "/livez/etcd", "/readyz/etcd"):
            self.checks.equal(probe, kubectl(f"get --raw {probe}"), "ok")
        kubectl("create secret generic one --from-literal=word=kvdb")
        says("a secret is read", "get secret one -o json", "a3ZkYg==")
        says("its name is taken", "create secret generic one", "already exists")
        first = json.loads(kubectl("apply -f - -o json", config_map("one", "1")))
        says("apply", "apply -f -", "configured", config_map("one", "2"))
        says("an old version is refused", "replace -f -", "(Conflict)", first)
        test = '[{"op":"test","path":"/data/value","value":"1"}]'
        says("a patch's test fails", f"patch cm one --type=json -p {test}", "invalid")
        apply = "apply -f - --server-side --field-manager"
        mine, theirs = config_map("two", "1"), config_map("two", "2")
        says("apply in the server", f"{apply} me", "-applied", mine)
        says("another manager conflicts", f"{apply} they", "with 1 conflict", theirs)
        says("unless it forces", f"{apply} they --force-conflicts", "-applied", theirs)

    def races(self) -> None:
        ask, path = self.plane.ask, "namespaces/default/configmaps/sum"

        def add(_: int) -> Answer:
            for _attempt in range(400):  # each conflict is another's success
                read = ask("GET", path).json()
                read["data"]["value"] += "+"
                if (answer := ask("PUT", path, read)).status != 409:
                    break
            return answer

        self.plane.kubectl("create -f -", config_map("sum"))
        statuses(add, 400)
        self.says("no racing update is lost", "get cm sum -o json", "+", times=400)

    def namespaces(self) -> None:
        items = [manifest("Namespace", f"team-{n}") for n in range(20)]
        teams = manifest("List", "", items=items)
        self.plane.kubectl("create -f -", teams)
        self.says("namespaces are listed", "get ns", "team-", times=20)
        self.plane.kubectl("delete -f -", teams)
        self.says("and deleted", "get -f -", "not found", teams, 20)

    def lists(self) -> None:
        ask, equal, says = self.plane.ask, self.checks.equal, self.says
        maps, get = "namespaces/bulk/configmaps", "get cm -n bulk"
        self.plane.kubectl("create namespace bulk")
        made = statuses(
            lambda n: ask("POST", maps, config_map(f"map-{n}", "." * 1000)), 2000
        )
        equal("2,000 objects are created", made, {201: 2000})
        secrets = manifest(
            "List", "", items=[manifest("Secret", f"{n}") for n in range(300)]
        )
        says("300 from a file", "create -n bulk -f -", " created", secrets, 300)
        for size in (0, 100, 500):
            says(f"chunks of {size}", f"{get} --chunk-size={size}", "map-", times=2000)

        whole = names(ask("GET", maps).json())
        page = ask("GET", f"{maps}?limit=600").json()
        paged, version = names(page), page["metadata"]["resourceVersion"]
        assert ask("DELETE", f"{maps}/{whole[-1]}").status == 200
        while token := page["metadata"].get("continue"):
            page = ask("GET", f"{maps}?limit=600&continue={token}").json()
            paged += names(page)
        equal("pages are of one revision", paged, whole)
        past = ask(
            "GET", f"{maps}?resourceVersionMatch=Exact&resourceVersion={version}"
        )
        equal("a past revision is listed", names(past.json()), whole)

        label = {"metadata": {"labels": {"even": "yes"}}}
        patched = statuses(lambda n: ask("PATCH", f"{maps}/map-{2 * n}", label), 1000)
        equal("1,000 are patched", patched, {200: 1000})
        says("listed by label", f"{get} -l even", "map-", times=1000)
        ask("DELETE", f"{maps}?labelSelector=even")
        says("deleted by label", get, "map-", times=999)
        self.plane.kubectl("delete namespace bulk")
        says("a full namespace is deleted", "get namespace bulk", "(NotFound)")
        equal("with its objects", self.plane.kubectl("get cm,secrets -n bulk"), "")

    def watches(self) -> None:
        maps, wanted = "namespaces/watched/configmaps", []
        with self.plane.watching("watched") as seen:
            for name in map(str, range(100)):
                self.plane.ask("POST", maps, config_map(name))
                self.plane.ask("PUT", f"{maps}/{name}", config_map(name, "new"))
                self.plane.ask("DELETE", f"{maps}/{name}")
                wanted += [
                    f"{kind} {name}" for kind in ("ADDED", "MODIFIED", "DELETED")
                ]
            self.checks.soon(
                "a watch has all changes in order", lambda: seen() == wanted
            )

    def custom_resources(self) -> None:
        says, name = self.says, "boxes.judge.test"
        schema = {"type": "object", "properties": {"size": {"type": "integer"}}}
        version = {"name": "v1", "served": True, "storage": True}
        spec = {
            "group": "judge.test",
            "scope": "Cluster",
            "names": {"kind": "Box", "plural": "boxes"},
            "versions": [version | {"schema": {"openAPIV3Schema": schema}}],
        }
        api = "apiextensions.k8s.io/v1"
        self.plane.kubectl(
            "create -f -", manifest("CustomResourceDefinition", name, api, spec=spec)
        )
        established = f"wait crd/{name} --for=condition=Established"
        self.checks.soon(
            "a kind is defined",
            lambda: "condition met" in self.plane.kubectl(established),
        )
        wait(lambda: not self.plane.kubectl("get boxes"), "the kind is served")
        boxes = [
            manifest("Box", f"box-{n}", "judge.test/v1", size=n) for n in range(200)
        ]
        says(
            "its objects",
            "create -f -",
            " created",
            manifest("List", "", items=boxes),
            200,
        )
        says("its schema", "create -f -", "is invalid", boxes[0] | {"size": "large"})
        says("its list", "get boxes", "box-", times=200)
        says("its deletion", f"delete crd {name}", '" deleted')

    def controllers(self) -> None:
        kubectl, soon = self.plane.kubectl, self.checks.soon
        self.rolls_out("a deployment", "create deploy app --image=app:1 --replicas=30")
        self.rolls_out("a rolling update", "set image deploy/app app=app:2")
        self.rolls_out("more replicas", "scale deploy/app --replicas=60")
        kubectl("expose deploy/app --port=80")
        slices = "get endpointslices -o json"
        soon(
            "a service has the pods", lambda: kubectl(slices).count('"targetRef"') == 60
        )
        kubectl("delete deploy/app")
        soon("pods go with their owner", lambda: not kubectl("get pods"))
        kubectl("create job once --image=app:1")
        soon("a job gets a pod", lambda: "Running" in kubectl("get pods -l job-name"))

    @contextmanager
    def expiry(self) -> Iterator[None]:
        """What ends with time, which passes in the block."""
        ask, soon = self.plane.ask, self.checks.soon
        event = manifest("Event", "once", involvedObject={"namespace": "default"})
        self.says("an event", "create -f -", " created", event)
        token = ask("GET", "namespaces?limit=1").json()["metadata"]["continue"]
        page = f"namespaces?limit=1&continue={token}"
        self.checks.equal("a list continues", ask("GET", page).status, 200)
        yield
        soon(
            "the event ends with its lease",
            lambda: "(NotFound)" in self.plane.kubectl("get event once"),
        )
        soon("the list ends with a compaction", lambda: ask("GET", page).status == 410)

    def failures(self) -> None:
        plane, store, soon = self.plane, self.plane.store, self.checks.soon
        maps = "namespaces/load/configmaps"

        def create(name: object) -> bool:
            return plane.ask("POST", maps, config_map(str(name))).status == 201

        def list_names() -> list[str]:
            return wait(lambda: names(plane.ask("GET", maps).json()), "a list")

        with plane.watching("load") as seen:
            with repeating(create, 0.05, threads=4) as made:
                wait(grows(made, 100), "objects are created")
                for turn in range(3):
                    with store.without(store.leader()):
                        soon(f"writes without leader {turn}", grows(made, 100))
                for member in range(3):
                    with store.without(member, gently=True):
                        soon(f"writes with member {member} stopped", grows(made, 100))
                self.rolls_out("controllers go on", "create deploy app --image=app:1")

            def has_seen_each_once() -> bool:
                wanted = [f"ADDED {name}" for name in list_names() if name.isdigit()]
                return sorted(seen()) == sorted(wanted)

            soon("one watch has seen each once", has_seen_each_once)
        # The watch need not survive what follows: after three seconds without a leader,
        # the store ends the API server's watches, and that ends those of its clients.
        with repeating(lambda number: create(f"x{number}"), 0.05, threads=4) as more:
            wait(grows(more, 20), "objects are created")
            with store.without(leader := store.leader(), (leader + 1) % 3):
                soon("not ready without a majority", lambda: not plane.is_ready())
            soon("ready with the majority back", plane.is_ready)
            soon("writes with the majority back", grows(more, 100))
        acknowledged = {*map(str, made), *(f"x{number}" for number in more)}
        lost = acknowledged - set(list_names())
        self.checks.equal("no acknowledged object is lost", lost, set())
        print(f"  members killed: {len(acknowledged)} acknowledged, {len(lost)} lost")
        self.rolls_out("controllers work afterwards", "scale deploy/app --replicas=10")


def judge(store: Cluster, checks: Checks, programs: Mapping[str, str]) -> None:
    """@param programs: the path of each of `control_plane.PROGRAMS`."""
    work = Work(ControlPlane(store, programs), checks)
    refusal = store.ask(0, "kv/range", {"key": "YQ=="}).body
    checks.check("the store requires a user", b"user name is empty" in refusal, refusal)
    with ExitStack() as stack:
        work.plane.start(stack)
        began, before = time.monotonic(), store.processor_seconds()
        with work.expiry():
            work.objects()
            work.races()
            work.namespaces()
            work.lists()
            work.watches()
            work.custom_resources()
            work.controllers()
        took, used = time.monotonic() - began, store.processor_seconds() - before
        print(
            f"  fixed part: {len(checks.passed)} passed in {took:.0f} s; "
            f"the members used {used:.1f} s of CPU time",
            flush=True,
        )
        work.failures()
