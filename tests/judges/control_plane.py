"""
Kubernetes' API server, controller manager and scheduler on a store.

No container runs: there is one node, whose pods `_report_pods` declares ready.
"""

from __future__ import annotations

import http.client
import json
import secrets
import ssl
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from tests.judges.checks import wait
from tests.judges.cluster import Cluster
from tests.judges.load import repeating
from tests.judges.programs import flags, running
from tests.support.certificates import Authority
from tests.support.processes import Answer, free_ports

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
READY = [{"type": "Ready", "status": "True"}]


class ControlPlane:
    """@ivar programs: the path of each of `PROGRAMS`."""

    def __init__(self, store: Cluster, programs: Mapping[str, str]) -> None:
        self.store, self.programs, self.directory = store, programs, store.directory
        (self.port,) = free_ports(1)
        self._token = secrets.token_hex()
        self._authority = Authority(self.directory / "tls")
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(self._authority.path)
        self._config = self.directory / "kubeconfig"
        files = {"kubeconfig": self._config, "cache-dir": self.directory / "cache"}
        self._kubectl = [programs["kubectl"], *flags(files)]

    def kubectl(self, words: str, given: object = None) -> str:
        """What it prints, or its error; `given` is its input, as JSON."""
        done = subprocess.run(
            [*self._kubectl, *words.split()],
            input=json.dumps(given),
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        return (done.stderr if done.returncode else done.stdout).strip()

    def ask(self, method: str, path: str, body: object = None) -> Answer:
        """A request below `/api/v1/`, for work in bulk."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Content-Type": f"application/{kind}",
        }
        server = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=70, context=self._tls
        )
        with closing(server):
            server.request(
                method, f"/api/v1/{path}", body and json.dumps(body), headers
            )
            answer = server.getresponse()
            return Answer(answer.status, answer.read(), dict(answer.headers))

    @contextmanager
    def watching(self, namespace: str) -> Iterator[Callable[[], list[str]]]:
        """Make a namespace; give the changes of its config maps, as `TYPE NAME`."""
        self.kubectl(f"create namespace {namespace}")
        words = f"get configmaps -n {namespace} --watch --output-watch-events"
        form = r'--output=jsonpath={.type} {.object.metadata.name}{"\n"}'
        log = self.directory / f"watch-{namespace}.log"
        with running([*self._kubectl, *words.split(), form], log):
            # A controller puts this one into every namespace.
            wait(lambda: "kube-root-ca.crt" in log.read_text(), "kubectl watches")
            yield lambda: log.read_text().splitlines()[1:]

    def is_ready(self) -> bool:
        return self.kubectl("get --raw /readyz") == "ok"

    def start(self, stack: ExitStack, more: Mapping[str, Any] | None = None) -> None:
        """
        Start all; they end with `stack`.

        @param more: options of the API server that add to or replace the usual ones.
        """

        def start(name: str, options: dict[str, Any]) -> None:
            command = [self.programs[name], *flags(options)]
            stack.enter_context(running(command, self.directory / f"{name}.log"))

        self.directory.chmod(0o700)
        pair, tokens = self._authority.issue("127.0.0.1"), self.directory / "tokens"
        tokens.write_text(f"{self._token},judge,judge,system:masters\n")
        for words in (
            f"set-cluster judge --server=https://127.0.0.1:{self.port}",
            "set clusters.judge.certificate-authority tls/ca.pem",
            f"set-credentials judge --token={self._token}",
            "set-context judge --cluster=judge --user=judge",
            "use-context judge",
        ):
            self.kubectl(f"config {words}")
        server = {
            "etcd-servers": ",".join(self.store.urls),
            "etcd-compaction-interval": "20s",
            "event-ttl": "30s",
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",  # it refuses a loopback address
            "secure-port": self.port,
            "tls-cert-file": pair.cert,
            "tls-private-key-file": pair.key,
            "token-auth-file": tokens,
            "authorization-mode": "RBAC",
            "service-account-issuer": "judge",
            "service-account-key-file": pair.cert,
            "service-account-signing-key-file": pair.key,
            "service-cluster-ip-range": "198.51.100.0/24",
        }
        if security := self.store.security:
            server["etcd-cafile"] = security.authority.path
            server["etcd-certfile"] = security.client.cert
            server["etcd-keyfile"] = security.client.key
        start("kube-apiserver", {**server, **(more or {})})
        wait(self.is_ready, "the API server is ready", 120)
        # They exit when they lose their election, and nothing here restarts them.
        both = {
            "kubeconfig": self._config,
            "secure-port": 0,
            "kube-api-qps": 100,
            "leader-elect-lease-duration": "150s",
            "leader-elect-renew-deadline": "120s",
        }
        controllers = {
            "node-monitor-grace-period": "1h",
            "flex-volume-plugin-dir": self.directory / "plugins",
        }
        start("kube-scheduler", both)
        start("kube-controller-manager", both | controllers)
        status = {"capacity": {"pods": "500"}, "conditions": READY}
        self.ask("POST", "nodes", {"metadata": {"name": "one"}, "status": status})
        account = "namespaces/default/serviceaccounts/default"
        wait(lambda: self.ask("GET", account).status == 200, "the controllers work")
        stack.enter_context(repeating(lambda _: self._report_pods(), 0.5))

    def _report_pods(self) -> None:
        """Tell what a kubelet would: new pods run, and deleted ones have ended."""
        pods = "namespaces/default/pods"
        mine = self.ask(
            "GET", f"{pods}?resourceVersion=0&fieldSelector=spec.nodeName=one"
        )
        for pod in mine.json().get("items", ()):
            path = f"{pods}/{pod['metadata']['name']}"
            if "deletionTimestamp" in pod["metadata"]:
                self.ask("DELETE", f"{path}?gracePeriodSeconds=0")
            elif pod["status"]["phase"] == "Pending":
                status = {"phase": "Running", "podIP": "192.0.2.1", "conditions": READY}
                self.ask("PATCH", f"{path}/status", {"status": status})
