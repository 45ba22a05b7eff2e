"""
Tools that start etcd at fixed ports and host names, with kvdb in its place.

`test_etcd_command.py` runs each as `python -m ... NAME DIRECTORY`, in new network,
mount and process namespaces, so that it touches none of the machine's ports or mounts.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import yaml

from tests.support.etcd_link import Link, linked
from tests.support.processes import ask, until

NODE_ADDRESS = "192.0.2.10"


def _pifpaf(link: Link, *options: str) -> list[dict]:
    """Write and read under pifpaf, and return the members."""
    script = (
        "etcdctl put greeting hello && etcdctl get greeting > value"
        " && etcdctl member list -w json > members && etcd --version > version"
    )
    link.run("pifpaf", "run", "etcd", *options, "--", "sh", "-c", script)
    assert (link.directory / "value").read_text() == "greeting\nhello\n"
    assert "kvdb" in (link.directory / "version").read_text()
    return json.loads((link.directory / "members").read_text())["members"]


def pifpaf_with_one_member(link: Link) -> None:
    assert [one["name"] for one in _pifpaf(link)] == ["default"]


def pifpaf_with_three_members(link: Link) -> None:
    urls = [one["peerURLs"] for one in _pifpaf(link, "--cluster")]
    assert urls == [[f"http://localhost:{port}"] for port in (2380, 2382, 2384)]


def kubeadm_manifest(link: Link) -> None:
    """Do what the kubelet does with kubeadm's static pod, then use it as Kubernetes."""
    link.run("ip", "address", "add", NODE_ADDRESS, "dev", "lo")
    root, pki = link.directory / "root", link.directory / "pki"
    configuration = [
        {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": NODE_ADDRESS},
            "nodeRegistration": {"name": "node1", "criSocket": "unix:///none"},
        },
        {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": link.run("kubeadm", "version", "-o", "short").strip(),
            "certificatesDir": str(pki),
            "etcd": {"local": {"dataDir": str(link.directory / "data")}},
        },
    ]
    root.mkdir()
    (root / "kubeadm.yaml").write_text(
        yaml.safe_dump_all(
            {"apiVersion": "kubeadm.k8s.io/v1beta4", **one} for one in configuration
        )
    )
    certificates = "etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client"
    for phase in (*(("certs", one) for one in certificates), ("etcd", "local")):
        options = f"--rootfs={root}", "--config=/kubeadm.yaml"
        link.run("kubeadm", "init", "phase", *phase, *options)
    pki.symlink_to(f"{root}{pki}")  # in place of the pod's volume
    pod = yaml.safe_load((root / "etc/kubernetes/manifests/etcd.yaml").read_text())
    [container] = pod["spec"]["containers"]
    ports = {one["name"]: one["containerPort"] for one in container.get("ports", ())}
    ca = f"--cacert={pki}/etcd/ca.crt"
    client = [ca, f"--cert={pki}/apiserver-etcd-client.crt"]
    client.append(f"--key={pki}/apiserver-etcd-client.key")

    member = link.start(*container["command"]).wait_ready()
    for name in ("startupProbe", "livenessProbe", "readinessProbe"):
        probe = container[name]["httpGet"]
        port = ports.get(probe["port"], probe["port"])
        url = f"{probe['scheme'].lower()}://{probe['host']}:{port}{probe['path']}"
        assert ask("GET", url).status == 200, name
    link.etcdctl("https://127.0.0.1:2379", *client, "put", "/registry/a", "1")
    assert "WARNING" not in member.log
    member.stop()

    link.start(*container["command"]).wait_ready()
    url = f"https://{NODE_ADDRESS}:2379"
    assert link.etcdctl(url, *client, "get", "/registry/a") == "/registry/a\n1\n"
    assert f"node1, https://{NODE_ADDRESS}:2380, {url}" in link.etcdctl(
        url, *client, "member", "list"
    )


def patroni_compose_file(link: Link) -> None:
    """Three containers on one network, configured as Patroni's demonstration does."""
    hosts = {f"etcd{number}": f"192.0.2.{number}" for number in (1, 2, 3)}
    lines = [f"{address} {name}\n" for name, address in hosts.items()]
    (link.directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
    link.run("mount", "--bind", "hosts", "/etc/hosts")
    link.run("mount", "-t", "tmpfs", "none", "/run")  # for the names of namespaces
    commands = [
        "link add name demo up type bridge",
        f"address add {NODE_ADDRESS}/24 dev demo",
    ]
    for name, address in hosts.items():
        commands += [
            f"netns add {name}",
            f"link add {name} up master demo type veth peer name eth0 netns {name}",
            f"-n {name} address add {address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ]
    for command in commands:
        link.run("ip", *command.split())
    members = [
        link.start(
            *f"ip netns exec {name} etcd --name {name}".split(),
            *f"--initial-advertise-peer-urls http://{name}:2380".split(),
            ETCD_LISTEN_PEER_URLS="http://0.0.0.0:2380",
            ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379",
            ETCD_INITIAL_CLUSTER=",".join(f"{n}=http://{n}:2380" for n in hosts),
            ETCD_INITIAL_CLUSTER_STATE="new",
            ETCD_INITIAL_CLUSTER_TOKEN="tutorial",
            ETCD_UNSUPPORTED_ARCH="arm64",
        )
        for name in hosts
    ]
    for member in members:
        member.wait_ready()
    link.etcdctl("http://etcd1:2379", "put", "/service/demo/leader", "patroni1")
    assert "patroni1" in link.etcdctl(
        "http://etcd3:2379", "get", "/service/demo/leader"
    )
    # Patroni reads the version, and then finds the members through the JSON gateway.
    assert ask("GET", "http://etcd2:2379/version").json()["etcdcluster"] >= "3.4"

    def client_urls() -> list[list[str] | None]:
        found = ask("POST", "http://etcd2:2379/v3/cluster/member/list", b"{}").json()
        return [one.get("clientURLs") for one in found["members"]]

    until(lambda: all(client_urls()), "every member has announced its client URL")
    assert client_urls() == [[f"http://{name}:2379"] for name in hosts]


if __name__ == "__main__":
    assert os.getpid() == 1, "this must run in its own namespaces"
    with linked(Path(sys.argv[2])) as created:
        os.environ.clear()  # so that no proxy gets the requests
        created.run("ip", "link", "set", "lo", "up")
        globals()[sys.argv[1]](created)
