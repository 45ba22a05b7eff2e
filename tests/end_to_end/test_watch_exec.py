"""Real commands under `kvdbctl watch --exec`, and its example with a real nginx."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial

import nginx_upstreams
import pytest

from benchmarks import proxies
from kvdb.common.portable import process_states
from tests.support import ROOT
from tests.support import secured as secured_cluster
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE, ask, end_with_tests, free_ports, until

secured = secured_cluster.secured


@pytest.fixture
def start(tmp_path):
    """Starts a program, whose standard error is appended to the file `notes`."""
    started = []

    def run(*words):
        with (tmp_path / "notes").open("ab") as notes:
            process = subprocess.Popen(
                words,
                cwd=tmp_path,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=notes,
                start_new_session=True,
            )
        end_with_tests(process.pid)
        started.append(process)
        return process

    yield run
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(PATIENCE)
        process.stdout.close()
    print((tmp_path / "notes").read_text())


@pytest.fixture
def watch(kvdb_member, start):
    options = "--endpoints", kvdb_member.url, "--timeout", str(PATIENCE)
    return partial(start, KVDBCTL, *options, "watch", "/p/", "--exec")


def is_gone(pid):
    return all(one.has_ended for one in process_states(int(pid)).values())


def test_large_keys_pass_through_a_pipe_that_need_not_be_read(kvdb_member, watch):
    value = "$(touch x) `y` é" * 40_000
    ask("PUT", f"{kvdb_member.url}/p/a", value.encode())
    reading = watch("test -p /dev/stdin && ! env | grep -q 'touch x' && cat")
    assert json.loads(reading.stdout.readline()) == {"a": value}
    ignoring = watch("echo ran")
    assert ignoring.stdout.readline() == b"ran\n"
    ask("PUT", f"{kvdb_member.url}/p/b", b"")
    assert ignoring.stdout.readline() == b"ran\n"


def test_no_child_outlives_a_run(watch):
    # `timeout` moves into a process group of its own.
    process = watch("timeout 600 sh -c 'echo $$; exec sleep 600' | head -1 & sleep 1")
    until(partial(is_gone, process.stdout.readline()), "the child has ended")


def test_a_late_command_is_ended_and_repeated(kvdb_member, watch, tmp_path):
    ask("PUT", f"{kvdb_member.url}/p/a", b"x" * 500_000)
    process = watch("trap '' TERM; echo $$; sleep 600", "--exec-timeout", "1")
    first, _ = process.stdout.readline(), process.stdout.readline()
    assert is_gone(first)
    assert "failed (no result within 1 s)" in (tmp_path / "notes").read_text()


@pytest.mark.parametrize(
    ("number", "status", "output"),
    [(signal.SIGTERM, 143, b"tidied\n"), (signal.SIGKILL, -9, b"")],
)
def test_a_signal_ends_the_command_too(watch, number, status, output):
    process = watch("trap 'echo tidied; exit' TERM; sleep 600 & echo; wait")
    process.stdout.readline()
    process.send_signal(number)
    # This waits until no descendant has the output open.
    assert process.communicate(timeout=PATIENCE)[0] == output
    assert process.returncode == status


@pytest.mark.parametrize(
    "value",
    [
        '{"host": "192.0.2.1; include /etc/passwd", "port": 80}',
        '{"host": "192.0.2.1", "port": "80; } server {"}',
        '{"host": "no.such.name", "port": 80}',
        '{"host": "192.0.2.1", "port": 65536}',
        '{"host": 7, "port": 80}',
        "192.0.2.1:80",
        pytest.param("[" * 100_000, id="deep"),
    ],
)
def test_the_example_leaves_out_a_bad_registration(value):
    good = '{"host": "2001:db8::1%; a", "port": 81}'
    text = nginx_upstreams.render("web", {"a\n": value, "b": good})
    assert text == "upstream web {\n    server [2001:db8::1]:81;\n}\n"


def test_the_guide_and_the_unit_run_the_example_alike():
    pattern = r"watch (\S+) --exec \\\n +'(nginx_upstreams.py \S+ \S+) &&"
    [guide, unit] = (
        re.findall(pattern, (ROOT / name).read_text())
        for name in ("docs/guides/consul.md", "examples/nginx-upstreams.service")
    )
    assert guide == unit != []


def test_nginx_follows_through_faults(secured, start, tmp_path, monkeypatch):
    if problem := proxies.absence("nginx"):
        pytest.skip(problem)
    nodes = list(secured.cluster.nodes.values())
    urls = ",".join(f"https://127.0.0.1:{node.port}" for node in nodes)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    monkeypatch.setenv("KVDB_ENDPOINTS", urls)
    monkeypatch.setenv("KVDB_CACERT", secured.authority.path)
    monkeypatch.setenv("KVDB_USER", "ann")
    monkeypatch.setenv("KVDB_PASSWORD", "apple")
    notes = (tmp_path / "notes").read_text

    def set_role(text):
        whole = secured_cluster.access_file(ann="apple", root="secret")
        old = 'read = ["/app/"]\nwrite = ["/app/"]'
        assert old in whole
        secured.access.write_text(whole.replace(old, text))
        for node in nodes:
            node.signal(signal.SIGHUP)

    def as_root(path, *more):
        """Return the body of the first member that serves the request."""
        replies = (secured.curl(n, path, "-u", "root:secret", *more) for n in nodes)
        return next((body or b"-" for status, body in replies if status // 100 == 2), 0)

    def register(port):
        value = json.dumps({"host": "127.0.0.1", "port": port})
        until(lambda: as_root("/app/web/1", "-XPUT", "-d", value), "it is written")

    def serves(port):
        def is_served():
            with suppress(OSError):
                reply = ask("GET", f"http://127.0.0.1:{front}/")
                return reply.body == b"%d" % port if port else reply.status == 502

        until(is_served, f"nginx passes requests to {port}")

    set_role('read = ["/app/web/"]')
    front, *backs = free_ports(4)
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    (tmp_path / "nginx.conf").write_text(
        "daemon off; pid nginx.pid; events {} http { access_log off; include web.conf;"
        + "".join(f"{kind}_temp_path {kind};" for kind in kinds)
        + "".join(f"server {{ listen 127.0.0.1:{n}; return 200 {n}; }}" for n in backs)
        + f"server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass http://web; }}"
        + "}}"
    )
    nginx = f"{shutil.which('nginx')} -e stderr -p {tmp_path} -c nginx.conf"
    render = f"{sys.executable} {nginx_upstreams.__file__} web web.conf"
    command = f"{render} && test ! -e broken && {nginx} -s reload"
    watching = start(KVDBCTL, "watch", "/app/web/", "--exec", command)
    until((tmp_path / "web.conf").exists, "the empty prefix is rendered")
    start(*nginx.split())
    serves(0)
    register(backs[0])
    serves(backs[0])

    leader = secured.cluster.nodes[
        json.loads(until(partial(as_root, "/_/status"), "a status"))["leader"]
    ]
    leader.kill()
    register(backs[1])
    serves(backs[1])

    rendered = (tmp_path / "web.conf").stat().st_ino
    lost = notes().count("cannot be read")
    for node in nodes:
        if node is not leader:
            node.kill()
    until(lambda: notes().count("cannot be read") > lost, "the outage is reported")
    serves(backs[1])
    for node in nodes:
        node.start()
    until(lambda: notes().endswith("following the keys again\n"), "it is connected")
    assert (tmp_path / "web.conf").stat().st_ino == rendered

    (tmp_path / "broken").touch()
    failures = notes().count("has failed")
    register(backs[2])
    until(lambda: notes().count("has failed") > failures, "the failure is reported")
    (tmp_path / "broken").unlink()
    serves(backs[2])

    for node in nodes:
        until(partial(secured.is_ready, node), "it serves")
    set_role('read = ["/nothing/"]')
    until(lambda: 'role with "read"' in notes(), "the refusal is reported")
    register(backs[0])
    set_role('read = ["/app/web/"]')
    serves(backs[0])
    assert watching.poll() is None
