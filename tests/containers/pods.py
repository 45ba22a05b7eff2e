"""
Runs a pod with one container under Podman, with the settings of its manifest.

Limits of resources are not applied.  A probe runs only while something waits for the
pod, and restarts nothing.
"""

import json
import os
import re
import subprocess
from functools import partial
from http.client import HTTPException

from tests.containers.engine import DIRECTORY, address_of, podman, volume_path
from tests.support.processes import ask, until

NAMESPACE = "example"
STATE = DIRECTORY / "kubernetes"
"""Has the applied objects, and a directory for each ConfigMap."""

PROBE_SECONDS = 120


def _expand(text, environment):
    return re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], text)


def environment_of(pod, container):
    """Return the variables that Kubernetes gives `container` in the pod named `pod`."""
    fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE}
    environment = {}
    for one in container.get("env", ()):
        if "value" in one:
            environment[one["name"]] = _expand(one["value"], environment)
        else:
            environment[one["name"]] = fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
    return environment


def arguments_of(pod, container):
    """Return the arguments that Kubernetes gives `container` in the pod named `pod`."""
    environment = environment_of(pod, container)
    return [_expand(word, environment) for word in container.get("args", ())]


def _security_options(security):
    assert security["seccompProfile"] == {"type": "RuntimeDefault"}
    yield f"--user={security['runAsUser']}:{security['runAsGroup']}"
    yield f"--group-add={security['fsGroup']}"
    for capability in security["capabilities"]["drop"]:
        yield f"--cap-drop={capability}"
    if not security["allowPrivilegeEscalation"]:
        yield "--security-opt=no-new-privileges"
    if security["readOnlyRootFilesystem"]:
        # Unlike Podman, Kubernetes adds no writable /tmp.
        yield from ("--read-only", "--read-only-tmpfs=false")


def create_claim(name, group):
    """Create a volume like a new ext4 disk with `fsGroup`, unless the volume exists."""
    if name not in podman("volume", "ls", "--quiet").split():
        root = volume_path(podman("volume", "create", name))
        (root / "lost+found").mkdir()
        for path in (root, root / "lost+found"):
            os.chown(path, 0, group)
            path.chmod(0o2775)


def _mount_option(mount, volumes):
    [volume] = [one for one in volumes if one["name"] == mount["name"]]
    if "configMap" in volume:
        return f"--volume={STATE / volume['configMap']['name']}:{mount['mountPath']}:ro"
    # By its path, because Podman would give a named volume to the container's user.
    path = volume_path(volume["persistentVolumeClaim"]["claimName"])
    return f"--volume={path}:{mount['mountPath']}"


def start(name, spec, *options):
    """Start the pod `name`, with further `options` of `podman run`."""
    [container] = spec["containers"]
    environment = environment_of(name, container)
    if "command" in container:
        options += (f"--entrypoint={json.dumps(container['command'])}",)
    podman(
        *("run", "--detach", "--pull=never", "--restart=always", "--no-healthcheck"),
        *(f"--name={name}", f"--hostname={name}", f"--network={NAMESPACE}", *options),
        f"--label=spec={json.dumps(spec)}",
        *_security_options(spec["securityContext"] | container["securityContext"]),
        *(_mount_option(one, spec["volumes"]) for one in container["volumeMounts"]),
        *(f"--env={key}={value}" for key, value in environment.items()),
        container["image"],
        *arguments_of(name, container),
    )


def spec_of(name):
    """Return the specification with which the pod `name` was started."""
    return json.loads(podman("inspect", "--format={{.Config.Labels.spec}}", name))


def delete(name):
    """Run the `preStop` hook of the pod `name`, stop the pod, and remove it."""
    spec = spec_of(name)
    if lifecycle := spec["containers"][0].get("lifecycle"):
        # As in Kubernetes, a pod also stops if its hook fails, as when it has exited.
        subprocess.call(
            ["podman", "exec", name, *lifecycle["preStop"]["exec"]["command"]]
        )
    podman("rm", "--force", f"--time={spec['terminationGracePeriodSeconds']}", name)


def wait_until_ready(name):
    """Wait until each probe of the pod `name` has succeeded at the pod's address."""
    [container] = spec_of(name)["containers"]
    ports = {one["name"]: one["containerPort"] for one in container.get("ports", ())}

    def succeeds(probe):
        request = probe["httpGet"]
        url = f"http://{address_of(name)}:{ports[request['port']]}{request['path']}"
        try:
            return ask("GET", url, timeout=probe.get("timeoutSeconds", 1)).status == 200
        except (OSError, HTTPException):
            return False

    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        if kind in container:
            until(
                partial(succeeds, container[kind]), f"{kind} of {name}", PROBE_SECONDS
            )
