"""Real programs under `kvdbctl run`, on a cluster with TLS and a narrow role."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from kvdb.common.portable import process_states
from tests.support import ROOT
from tests.support import secured as secured_cluster
from tests.support.console_docs import Shell, steps_of
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE, ask, end_with_tests, free_ports, until

pytestmark = pytest.mark.slow
secured = secured_cluster.secured

OUTAGE_SECONDS = 20

SERVER = """
import http.server, os, pathlib, signal, sys
os.chdir(sys.argv[1])
signal.signal(signal.SIGHUP, lambda *_: pathlib.Path("reloaded").touch())
pathlib.Path("pid").write_text(str(os.getpid()))
pathlib.Path("health").write_text(os.environ["PAGE_TEXT"])
handler = http.server.SimpleHTTPRequestHandler
handler.log_message = lambda *_: None
address = "127.0.0.1", int(sys.argv[1])
http.server.ThreadingHTTPServer(address, handler).serve_forever()
"""


@pytest.fixture(autouse=True)
def _narrow_role(monkeypatch):
    narrow = secured_cluster.ACCESS.replace(
        'write = ["/app/"]', 'write = ["/app/web/"]'
    )
    monkeypatch.setattr(secured_cluster, "ACCESS", narrow)


@pytest.fixture
def start(tmp_path):
    """Starts `kvdbctl run`, whose standard error is appended to the file `notes`."""
    started = []

    def run(*words, program=(KVDBCTL,)):
        with (tmp_path / "notes").open("ab") as notes:
            process = subprocess.Popen(
                [*program, "run", *words],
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
        process.kill()
    for process in started:
        process.wait(PATIENCE)
        process.stdout.close()
    print((tmp_path / "notes").read_text())


@pytest.fixture
def member(kvdb_member, monkeypatch):
    """The URL of a member without TLS, which `kvdbctl` uses."""
    monkeypatch.setenv("KVDB_ENDPOINTS", kvdb_member.url)
    monkeypatch.setenv("KVDB_TIMEOUT", str(PATIENCE))
    return kvdb_member.url


def kvdbctl_with(constant, value):
    """The command line of a `kvdbctl` in which one constant has another value."""
    module = constant.rpartition(".")[0]
    code = f"import {module}, kvdb.tools.cli.entry; {constant} = {value}"
    return sys.executable, "-c", f"{code}; kvdb.tools.cli.entry.main()"


def finish(process):
    """Wait until no descendant has the output open; return the status and output."""
    output, _ = process.communicate(timeout=PATIENCE)
    return process.returncode, output


def is_alive(pid):
    with suppress(OSError), open(f"/proc/{pid}/stat") as stat:
        return stat.read().rpartition(") ")[2][0] != "Z"
    return False


def test_two_web_servers(secured, start, tmp_path, monkeypatch):
    survivor, *majority = nodes = list(secured.cluster.nodes.values())
    urls = ",".join(f"https://127.0.0.1:{node.port}" for node in nodes)
    monkeypatch.setenv("KVDB_ENDPOINTS", urls)
    monkeypatch.setenv("KVDB_CACERT", secured.authority.path)
    monkeypatch.setenv("KVDB_USER", "ann")
    monkeypatch.setenv("KVDB_PASSWORD", "apple")
    monkeypatch.setenv("KVDB_TIMEOUT", "30")
    notes = (tmp_path / "notes").read_text
    one, two = map(str, free_ports(2))

    def curl(path, *more):
        return secured.curl(survivor, path, "-u", "root:secret", *more)[0]

    def serve(port, *more):
        (tmp_path / port).mkdir(exist_ok=True)
        return start(
            *("--env", "/app/config/", "--register", f"/app/web/{port}=up", *more),
            *("--check", f'[ -z "$PAGE_TEXT" ] && curl -fs 127.0.0.1:{port}/health'),
            *("--", sys.executable, "-c", SERVER, port),
        )

    def serves(port):
        with suppress(OSError):
            return ask("GET", f"http://127.0.0.1:{port}/health").body == b"a $b"
        return False

    def expect(*ports):
        wanted = {port: 200 if port in ports else 404 for port in (one, two)}
        until(
            lambda: {port: curl(f"/app/web/{port}") for port in wanted} == wanted,
            f"exactly {ports} are registered",
        )

    def children(*parents):
        ids = {parent.pid for parent in parents}
        return {pid for pid, state in process_states().items() if state.parent in ids}

    until(lambda: curl("/app/config/page/text", "-XPUT", "-da $b") in (201, 204), "put")
    first, second = serve(one), serve(two, "--ttl", "30")
    refused = start("--register", "/app/config/x=1", "--", "sleep", "600")
    expect(one, two)
    until(lambda: "cannot register /app/config/x" in notes(), "a refusal is reported")
    descendants = children(first, second, refused)

    (tmp_path / one / "health").unlink()
    expect(two)
    (tmp_path / one / "health").write_text("a $b")
    expect(one, two)
    refused.terminate()
    assert finish(refused)[0] == 128 + signal.SIGTERM

    second.send_signal(signal.SIGHUP)
    until((tmp_path / two / "reloaded").exists, "the server reloads")
    expect(one, two)
    os.kill(int((tmp_path / two / "pid").read_text()), signal.SIGKILL)
    assert finish(second)[0] == 128 + signal.SIGKILL
    expect(one)

    for node in majority:
        node.kill()
    outage_end = time.monotonic() + OUTAGE_SECONDS
    second = serve(two, "--stale")
    until(lambda: serves(two), "a server starts without a majority")
    until(lambda: time.monotonic() > outage_end, "the outage has outlasted the lease")
    assert serves(one)
    for node in majority:
        node.start()
    expect(one, two)
    # The key may only have survived.  Its return shows that `run` still keeps it.
    until(lambda: curl(f"/app/web/{one}", "-XDELETE") == 204, "the key is deleted")
    expect(one, two)

    descendants |= children(first, second)
    first.terminate()
    assert finish(first)[0] == 128 + signal.SIGTERM
    expect(two)
    second.kill()
    finish(second)
    expect()
    until(lambda: not any(map(is_alive, descendants)), "no process is left")
    assert "Traceback" not in notes()


@pytest.mark.parametrize(
    "heading",
    [
        "Give a program its settings",
        "Register a server",
        "Run a job on one machine",
    ],
)
def test_the_guide(member, tmp_path, heading):
    shell = Shell(tmp_path, {}, {"KVDB_ENDPOINTS": member})
    shell.type(steps_of("docs/guides/kvdbctl.md", heading))


def test_the_role_of_the_guide_covers_its_examples():
    page = (ROOT / "docs/guides/kvdbctl.md").read_text()
    page += (ROOT / "examples/registered-server.service").read_text()
    granted = tuple(re.findall(r"role grant web readwrite (\S+)", page))
    written = re.findall(r"(?:--register|--ttl \d+) (/\S+)", page)
    # A lock's keys are below its name.
    written += [f"{name}/" for name in re.findall(r"--wait 0 (/\S+)", page)]
    assert len(written) == 4
    assert all(key.startswith(granted) for key in written)


def test_with_variables_alone_the_command_replaces_kvdbctl(member, start):
    ask("PUT", f"{member}/c/TEXT", b"a\n\xff $(b)")
    script = 'printf %s "$$ $TEXT"; kill -PIPE $$'
    process = start("--env", "/c/", "--", "sh", "-c", script)
    assert finish(process) == (-signal.SIGPIPE, b"%d a\n\xff $(b)" % process.pid)


def test_the_key_is_gone_before_the_command_gets_the_signal(member, start):
    look = f"curl -so /dev/null -w %{{http_code}} {member}/s; exit 3"
    script = f"trap '{look}' TERM; echo; while :; do sleep .1; done"
    patient = kvdbctl_with("kvdb.client.leased.tasks.CLEANUP_SECONDS", PATIENCE)
    process = start("--register", "/s=1", "--", "sh", "-c", script, program=patient)
    process.stdout.readline()
    until(lambda: ask("GET", f"{member}/s").status == 200, "it is registered")
    process.terminate()
    assert finish(process) == (3, b"404")


def test_a_server_ends_its_own_workers(member, start):
    script = "sleep 600 & trap 'kill -9 $!; wait $!; exit $?' TERM; echo; wait"
    process = start("--register", "/s=1", "--", "sh", "-c", script)
    process.stdout.readline()
    until(lambda: ask("GET", f"{member}/s").status == 200, "it is registered")
    process.terminate()
    assert finish(process)[0] == 128 + signal.SIGKILL


def test_a_server_that_fails_leaves_no_worker(member, start):
    # The worker would keep the output open.
    process = start("--register", "/s=1", "--", "sh", "-c", "sleep 600 & exit 3")
    assert finish(process) == (3, b"")


def test_a_shutdown_has_no_deadline_and_needs_no_cluster(start, tmp_path):
    # The outer shell dies at once, as a wrapper script does.
    script = "(trap 'sleep 1; echo done; exit' TERM; echo; while :; do sleep .1; done)"
    process = start(
        *("--endpoints", f"127.0.0.1:{free_ports(1)[0]}", "--register", "/s=1"),
        *("--", "sh", "-c", f"{script} & wait"),
        program=kvdbctl_with("kvdb.tools.cli.runtime.processes.STOP_SECONDS", 0),
    )
    process.stdout.readline()
    until(lambda: "still trying" in (tmp_path / "notes").read_text(), "it is reported")
    process.terminate()
    assert finish(process) == (128 + signal.SIGTERM, b"done\n")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_check_that_hangs_leaves_no_process(member, start, tmp_path, number):
    pids = tmp_path / "pids"
    pids.touch()
    process = start(
        *("--register", "/s=1", "--check", "sleep 600 & echo $! >>pids; wait"),
        *("--", "sleep", "600"),
        program=kvdbctl_with(
            "kvdb.tools.cli.keys.run.registrar.CHECK_LIMIT_SECONDS", 1
        ),
    )
    until(lambda: len(pids.read_text().split()) > 1, "a second check runs")
    assert ask("GET", f"{member}/s").status == 404
    process.send_signal(number)
    finish(process)
    until(lambda: not any(map(is_alive, pids.read_text().split())), "the checks end")


def test_the_orphans_of_killed_checks_are_reaped(member, start, tmp_path):
    *python, code = kvdbctl_with(
        "kvdb.tools.cli.keys.run.registrar.CHECK_LIMIT_SECONDS", 1
    )
    # A subreaper inherits orphans as process 1 does, and needs no privilege.
    adopt = "import ctypes; ctypes.CDLL(None).prctl(36, 1, 0, 0, 0); "
    check = "sleep 60 & echo $! >>orphans; wait"
    words = "--register", "/s=1", "--check", check, "--", "sleep", "100"
    (orphans := tmp_path / "orphans").touch()
    process = start(*words, program=(*python, adopt + code))
    until(orphans.read_text, "a check runs")
    orphan = int(orphans.read_text().split()[0])
    until(lambda: not process_states(orphan), "the orphan is reaped")
    assert process.poll() is None
