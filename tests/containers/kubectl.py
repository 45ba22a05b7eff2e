"""
Stands in for the guide's commands of `kubectl`, and for the StatefulSet's controller.

Each command does its work before it returns.  The pods publish their client ports as
the members of compose.yaml do, in place of the Service for clients.
"""

import json
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.containers import pods
from tests.containers.engine import containers, podman

_STATEFUL_SET = pods.STATE / "statefulset.json"


def _members():
    return [name for name in containers("--all") if re.fullmatch(r"kvdb-\d", name)]


def _reconcile():
    """Delete surplus pods, start missing ones, and replace outdated ones in turn."""
    stateful = json.loads(_STATEFUL_SET.read_text())
    assert stateful["podManagementPolicy"] == "Parallel"
    template = stateful["template"]["spec"]
    [volume] = [one["metadata"]["name"] for one in stateful["volumeClaimTemplates"]]
    wanted = [f"kvdb-{number}" for number in range(stateful["replicas"])]

    def spec_for(name):
        claim = {
            "name": volume,
            "persistentVolumeClaim": {"claimName": f"{volume}-{name}"},
        }
        return template | {"volumes": [*template.get("volumes", ()), claim]}

    def start(name):
        pods.create_claim(f"{volume}-{name}", template["securityContext"]["fsGroup"])
        alias = f"--network-alias={name}.{stateful['serviceName']}"
        port = f"--publish=127.0.0.1:{wanted.index(name) + 1}2380:12380"
        pods.start(name, spec_for(name), alias, port)

    existing = set(_members())
    with ThreadPoolExecutor() as pool:
        list(pool.map(pods.delete, existing - set(wanted)))
    for name in sorted(set(wanted) - existing):
        start(name)
    for name in reversed(wanted):
        if pods.spec_of(name) != spec_for(name):
            pods.delete(name)
            start(name)
            pods.wait_until_ready(name)


@contextmanager
def _editing():
    """Yield the StatefulSet's specification and container, and apply their changes."""
    stateful = json.loads(_STATEFUL_SET.read_text())
    yield stateful, stateful["template"]["spec"]["containers"][0]
    _STATEFUL_SET.write_text(json.dumps(stateful))
    _reconcile()


def _apply(text):
    if not pods.STATE.exists():
        pods.STATE.mkdir()
        podman("network", "create", pods.NAMESPACE)
    for one in yaml.safe_load_all(text):
        name = one["metadata"]["name"]
        if one["kind"] == "ConfigMap":
            (pods.STATE / name).mkdir(exist_ok=True)
            for file, content in one["data"].items():
                (pods.STATE / name / file).write_text(content)
        elif one["kind"] == "Pod":
            pods.start(name, one["spec"])
        elif one["kind"] == "StatefulSet":
            _STATEFUL_SET.write_text(json.dumps(one["spec"]))
            _reconcile()


def _delete(words):
    match words:
        case ["pvc", claim]:
            podman("volume", "rm", claim)
        case ["pvc", claim, "--wait=false"]:
            # A claim that is in use lasts until its pod is deleted.
            (pods.STATE / f"{claim}.deleted").touch()
        case ["pod", name]:
            pods.delete(name)
            for mark in pods.STATE.glob(f"*-{name}.deleted"):
                podman("volume", "rm", mark.stem)
                mark.unlink()
            _reconcile()
        case _:
            sys.exit(f"the stand-in for kubectl cannot delete {words}")


def main(words):
    match words:
        case ["apply", "-f", file]:
            _apply(sys.stdin.read() if file == "-" else Path(file).read_text())
        case ["exec", *rest]:
            rest.remove("--")
            os.execvp("podman", ["podman", "exec", *rest])
        case ["delete", *rest]:
            _delete(rest)
        case ["scale", "statefulset/kvdb", "--replicas", count]:
            with _editing() as (stateful, _):
                stateful["replicas"] = int(count)
        case ["set", "image", "statefulset/kvdb", setting]:
            with _editing() as (_, container):
                container["image"] = setting.removeprefix(f"{container['name']}=")
        case ["rollout", "status", "statefulset/kvdb", *limit] if limit[:-1] in (
            [],
            ["--timeout"],
        ):
            for name in _members():
                pods.wait_until_ready(name)
        case ["wait", "--for=condition=Ready", pod, "--timeout", _]:
            pods.wait_until_ready(pod.removeprefix("pod/"))
        case ["wait", "--for=delete", "pod", "--selector", "app=kvdb", "--timeout", _]:
            assert not _members()
        case ["wait", "--for=delete", *names, "--timeout", _]:
            assert not {f"pod/{name}" for name in _members()} & set(names)
        case _:
            sys.exit(f"the stand-in for kubectl does not know {words}")


if __name__ == "__main__":
    main(sys.argv[1:])
