"""kvdb in place of the program etcd, through a link of that name."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from urllib.request import urlopen

import pytest

from tests.support import ROOT
from tests.support.certificates import Authority
from tests.support.etcd_link import PROGRAMS, READY_LINE, linked
from tests.support.processes import PATIENCE, ask, free_ports, until
from tests.support.releases import code_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed"),
]

ISOLATED = (
    *("unshare", "--map-root-user", "--net", "--mount"),
    *("--pid", "--fork", "--kill-child", "--mount-proc"),
)


@pytest.fixture
def link(tmp_path):
    with linked(tmp_path) as created:
        yield created


def urls(count, scheme="http"):
    return [f"{scheme}://127.0.0.1:{port}" for port in free_ports(count)]


def listening(client, peer):
    return "etcd", f"--listen-client-urls={client}", f"--listen-peer-urls={peer}"


@pytest.mark.parametrize(
    ("launcher", "program"),
    [
        ("pifpaf_with_one_member", "pifpaf"),
        ("pifpaf_with_three_members", "pifpaf"),
        ("kubeadm_manifest", "kubeadm"),
        ("patroni_compose_file", "mount"),
    ],
)
def test_a_tool_starts_kvdb_unchanged(launcher, program, tmp_path):
    for name in (program, "unshare", "ip"):
        if not shutil.which(name) and not (PROGRAMS / name).exists():
            pytest.skip(f"{name} is not installed")
    if subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("namespaces cannot be created")
    module = "-m", "tests.end_to_end.etcd_launchers"
    command = [*ISOLATED, sys.executable, *module, launcher, tmp_path]
    subprocess.run(command, cwd=ROOT, timeout=3 * PATIENCE, check=True)


def test_members_join_as_etcdctl_says_also_after_a_removal(link):
    clients, peers = urls(3), urls(3)
    founder = (
        *listening(clients[0], peers[0]),
        "--initial-advertise-peer-urls",
        peers[0],
    )
    first = link.start(*founder).wait_ready()

    def add(number):
        words = "member", "add", f"m{number}", f"--peer-urls={peers[number]}"
        printed = link.etcdctl(clients[0], *words)
        variables = dict(re.findall(r'(?m)^(ETCD_\w+)="(.*)"$', printed))
        assert variables["ETCD_INITIAL_CLUSTER_STATE"] == "existing"
        member = link.start(*listening(clients[number], peers[number]), **variables)
        member.wait_ready()
        link.etcdctl(clients[number], "put", "newest", f"m{number}")
        return member, variables

    def members():
        listed = link.etcdctl(clients[0], "member", "list", "-w", "json")
        return json.loads(listed)["members"]

    removed, _ = add(1)
    until(lambda: not members()[1].get("isLearner"), "the new member votes")
    link.etcdctl(clients[0], "member", "remove", f"{members()[1]['ID']:x}")
    assert removed.process.wait(PATIENCE) == 0
    assert f"etcdctl member add NAME --peer-urls {peers[1]}" in removed.log
    assert not re.search("--id|--join|kvdbctl member add", removed.log)
    third, variables = add(2)
    assert [one["peerURLs"] for one in members()] == [[peers[0]], [peers[2]]]

    first.stop()
    third.stop()
    restarted = [
        link.start(*founder, "--initial-cluster=gone=http://127.0.0.1:1"),
        link.start(*listening(clients[2], peers[2]), **variables),
    ]
    for member in restarted:
        assert "is ignored" not in member.wait_ready().log
    assert link.etcdctl(clients[2], "get", "newest") == "newest\nm2\n"


def test_an_emptied_member_rejoins_with_the_same_flags(link):
    clients, peers = urls(3), urls(3)
    cluster = ",".join(f"m{number}={url}" for number, url in enumerate(peers))

    def start(number):
        flags = f"--name=m{number}", f"--initial-cluster={cluster}"
        where = listening(clients[number], peers[number])
        return link.start(*where, *flags, KVDB_REJOIN="true")

    members = [start(number) for number in range(3)]
    for member in members:
        member.wait_ready()
    link.etcdctl(clients[2], "put", "key", "value")
    members[2].stop()
    shutil.rmtree(link.directory / "m2.etcd")
    assert "as member 4" in start(2).wait_ready().log
    assert link.etcdctl(clients[2], "get", "key") == "key\nvalue\n"


def test_a_learner_joins_in_the_steps_of_kubeadm(link):
    clients, peers = urls(2), urls(2)
    cluster = f"--initial-cluster=m0={peers[0]}"
    link.start(*listening(clients[0], peers[0]), "--name=m0", cluster).wait_ready()
    words = "member", "add", "m1", "--learner", f"--peer-urls={peers[1]}", "-w", "json"
    learner = json.loads(link.etcdctl(clients[0], *words))["member"]["ID"]
    promote = "member", "promote", f"{learner:x}"
    assert "in sync with leader" in link.etcdctl(clients[0], *promote, status=1)

    joining = (
        "--name=m1",
        f"{cluster},m1={peers[1]}",
        "--initial-cluster-state=existing",
    )
    link.start(*listening(clients[1], peers[1]), *joining).wait_ready()
    assert ask("GET", f"{clients[1]}/readyz").status == 503
    # kubeadm repeats the promotion until the learner has caught up.
    body = json.dumps({"ID": str(learner)}).encode()
    url = f"{clients[0]}/v3/cluster/member/promote"
    until(lambda: ask("POST", url, body).status == 200, "it is promoted")
    until(lambda: ask("GET", f"{clients[1]}/readyz").status == 200, "it is a voter")


def test_only_a_member_with_a_majority_of_its_own_cluster_is_ready(link):
    clients, peers = urls(2), urls(2)

    def start(number, token, **variables):
        return link.start(
            *listening(clients[number], peers[number]),
            *(f"--name=m{number}", f"--data-dir={token}{number}"),
            f"--initial-cluster=m0={peers[0]},m1={peers[1]}",
            f"--initial-cluster-token={token}",
            **variables,
        )

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        address = f"kvdb-test-{clients[0]}"
        systemd.bind(f"\0{address}")
        systemd.settimeout(PATIENCE)
        first = start(0, "blue", NOTIFY_SOCKET=f"@{address}")
        stranger = start(1, "green")
        # The status is sent after the start, when kvdb itself would have said READY.
        assert systemd.recv(4096).startswith(b"STATUS=")
        until(lambda: " of cluster " in first.log, "the stranger is refused")
        assert READY_LINE not in first.log + stranger.log
        until(lambda: "a wrong --initial-cluster " in first.log, "there is advice")
        assert not re.search("--(id|join|cluster)", first.log + stranger.log)
        stranger.stop()
        start(1, "blue")
        until(lambda: systemd.recv(4096) == b"READY=1", "systemd is notified")
    assert ask("PUT", f"{clients[0]}/key", b"value").status == 204
    first.wait_ready().stop()
    assert first.process.returncode == -signal.SIGTERM  # as etcd ends


def test_a_restored_directory_starts_without_initial_flags(link):
    client, peer = urls(2)
    member = link.start(*listening(client, "http://localhost:0")).wait_ready()
    link.etcdctl(client, "put", "key", "value")
    link.run("kvdbctl", "--endpoints", client, "snapshot", "save", "backup")
    member.stop()
    target = "--id=5", f"--cluster=5={peer}", "--data-dir=restored"
    link.run("kvdbctl", "snapshot", "restore", "backup", *target)
    link.start(*listening(client, peer), "--data-dir=restored").wait_ready()
    assert link.etcdctl(client, "get", "key") == "key\nvalue\n"


def test_a_trusted_ca_alone_demands_a_certificate_that_is_no_login(link):
    [client], [peer] = urls(1, "https"), urls(1)
    authority = Authority(link.directory / "ca")
    pair = authority.issue("127.0.0.1")
    command = *listening(client, peer), f"--trusted-ca-file={authority.path}"
    command += f"--cert-file={pair.cert}", f"--key-file={pair.key}"
    member = link.start(*command).wait_ready()
    context = ssl.create_default_context(cafile=authority.path)
    with pytest.raises(OSError):
        urlopen(f"{client}/version", context=context, timeout=PATIENCE)
    tls = f"--cacert={authority.path}", f"--cert={pair.cert}", f"--key={pair.key}"
    for words in (
        "user add root:secret",
        "role add root",
        "user grant-role root root",
        "user add 'kvdb test':secret",  # the common name of the certificate
        "user grant-role 'kvdb test' root",
        "auth enable",
    ):
        link.etcdctl(client, *tls, *shlex.split(words))
    assert "user name is empty" in link.etcdctl(client, *tls, "get", "a", status=1)
    member.stop()
    link.start(*command, "--client-cert-auth").wait_ready()
    link.etcdctl(client, *tls, "get", "a")


def test_errors_name_the_flags_of_etcd(link):
    client, peer, secured = *urls(2), *urls(1, "https")
    (link.directory / "old/member/snap").mkdir(parents=True)
    (link.directory / "old/member/snap/db").touch()
    for flags, status, message in (
        (["--id=1"], 2, "flag provided but not defined: -id"),
        (["--cors=x"], 1, "--cors: 'x' is not an origin"),
        (["--data-dir=old"], 1, "holds the data of etcd"),
        ([f"--listen-peer-urls={client}"], 1, "--listen-peer-urls"),
        (
            [f"--listen-peer-urls={secured}", f"--initial-cluster=default={peer}"],
            1,
            "--listen-peer-urls must have the scheme",
        ),
    ):
        output = link.run(*listening(client, peer), *flags, status=status)
        assert message in output
        assert "Traceback" not in output
    assert link.run("kvdb", "etcd", "--version") == link.run("etcd", "-version")


def test_responses_are_meant_for_users_of_etcd(link):
    client, peer, metrics = urls(3)
    flags = "--unsafe-no-fsync", f"--listen-metrics-urls={metrics}"
    link.start(*listening(client, peer), *flags, KVDB_MAX_VALUE_BYTES="99").wait_ready()
    assert b"(--unsafe-no-fsync)" in ask("GET", f"{client}/_/status").body
    assert b"KVDB_MAX_VALUE_BYTES" in ask("PUT", f"{client}/k", bytes(100)).body
    for url in (f"{client}/k", f"{metrics}/metrics"):
        assert b"--host-whitelist" in ask("GET", url, None, {"Host": "other"}).body
    assert ask("PUT", f"{client}/v2/keys/lock", b"value=a").status == 404


def test_the_password_of_root_locks_an_open_cluster_in_its_upgrade(link, tmp_path):
    clients, peers = urls(3), urls(3)
    listed = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
    (tmp_path / "0.12.0").mkdir()
    earlier = {"PYTHONPATH": str(code_of("128b023", tmp_path / "0.12.0"))}

    def start(number, **variables):
        return link.start(
            *listening(clients[number], peers[number]),
            f"--name=m{number}",
            f"--initial-cluster={listed}",
            f"--initial-advertise-peer-urls={peers[number]}",
            ETCD_ROOT_PASSWORD="apple",
            **variables,
        )

    def read(url, **headers):
        return ask("GET", f"{url}/k", headers=headers)

    members = [start(number, **earlier) for number in range(3)]
    for member in members:
        member.wait_ready()
    assert ask("PUT", f"{clients[0]}/k", b"v").status == 204
    for number, member in enumerate(members):
        member.stop()
        start(number).wait_ready()
        # It waits for a leader of this release to create the account.
        assert read(clients[number]).status in (401, 503)
    for url in clients:
        until(lambda u=url: read(u).status == 401, "the accounts are enabled")
        assert read(url, Authorization="Bearer root.apple").body == b"v"
    assert "v" in link.etcdctl(clients[0], "--user=root:apple", "get", "/k")
