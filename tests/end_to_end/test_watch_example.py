"""examples/watch.mjs follows real members, in Node and in Chromium."""

import json
import os
import shutil
import signal
import subprocess
import threading
from contextlib import contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from kvdb.client import txn
from kvdb.client.sync import Client
from tests.api.dashboard.browser import chromium, open_page
from tests.support.processes import (
    PATIENCE,
    end_with_tests,
    free_ports,
    local_cluster,
    until,
)

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples/watch.mjs"

FOLLOW = """async ([module, urls]) => {
  const { watch } = await import(module);
  const onRetry = (error, url) => console.error(`${url}: ${error.message}`);
  for await (const keys of watch("/app/", urls, { onRetry, silentMs: 3000 })) {
    console.log(JSON.stringify(keys));
  }
}"""


def node_command(*arguments):
    if shutil.which("node") is None:
        pytest.skip("node is not installed")
    return ["node", *arguments]


@contextmanager
def running_node(directory, *arguments):
    """Yield functions that return the printed states, and the text of the errors."""
    out, err = directory / "out", directory / "err"
    with out.open("wb") as stdout, err.open("wb") as stderr:
        child = subprocess.Popen(node_command(*arguments), stdout=stdout, stderr=stderr)
    end_with_tests(child.pid)

    def states():
        assert child.poll() is None, err.read_text()
        return [json.loads(line) for line in out.read_bytes().split(b"\n")[:-1]]

    try:
        yield states, err.read_text
    finally:
        child.kill()
        child.wait()
        print(err.read_text())


def in_node(directory, site, urls):
    call = f"({FOLLOW})({json.dumps([EXAMPLE.as_uri(), urls])})"
    return running_node(directory, "--eval", call)


@contextmanager
def in_chromium(directory, site, urls):
    with chromium() as browser, open_page(browser) as page:
        page.goto(site)
        page.evaluate(
            f"""(given) => {{
              Object.assign(window, {{ states: [], errors: "" }});
              console.log = (line) => states.push(JSON.parse(line));
              console.error = (line) => errors += line;
              ({FOLLOW})(given);
            }}""",
            [f"{site}/watch.mjs", urls],
        )
        yield partial(page.evaluate, "states"), partial(page.evaluate, "errors")


@contextmanager
def web_server(respond):
    """Serve the status, headers and text that `respond` returns for each request."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, headers, text = respond(self)
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_): ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def page_or_module(request):
    if request.path == "/watch.mjs":
        return 200, {"Content-Type": "text/javascript"}, EXAMPLE.read_text()
    return 200, {"Content-Type": "text/html"}, "<!doctype html>"


def client_of(*members):
    return Client([member.url for member in members], timeout=PATIENCE)


@pytest.mark.parametrize("follow", [in_node, in_chromium])
def test_a_frozen_member_an_outage_and_a_compaction(tmp_path, follow):
    options = "--watch-progress-interval", "0.5", "--allowed-origins"
    with (
        web_server(page_or_module) as site,
        local_cluster(tmp_path, 3, *options, site) as cluster,
    ):
        first, second, third = cluster.nodes.values()
        with (
            follow(tmp_path, site, [first.url, second.url]) as (states, errors),
            client_of(third) as client,
        ):

            def shows(keys):
                until(lambda: states()[-1:] == [keys], f"it shows {keys}")

            shows({})
            client.put("/app/a", "1")
            client.txn([], [txn.Put("/app/b", "1"), txn.Delete("/app/a")])
            shows({"/app/b": "1"})

            # Both are frozen in turn, since a busy machine may have moved the watch.
            for member, value in (first, "2"), (second, "3"):
                member.signal(signal.SIGSTOP)
                client.put("/app/b", value)
                shows({"/app/b": value})
                member.signal(signal.SIGCONT)
                member.wait_ready()
            assert "silent" in errors()

            earlier = len(errors())
            second.kill()
            third.kill()
            until(lambda: errors()[earlier:].count(": 503") >= 2, "it retries a 503")
            second.start()
            third.start()
            client.put("/app/b", "4")
            shows({"/app/b": "4"})
            assert states() == [{}, {"/app/a": "1"}, *({"/app/b": n} for n in "1234")]

            # The history goes while the majority serves on ports unknown to the watch.
            first.kill()
            second.kill()
            second.options[second.options.index("--port") + 1] = str(*free_ports(1))
            second.start()
            client.delete("/app/b")
            client.put("/app/c", "5")
            client.compact(client.put("/other", ""))
            first.start()
            shows({"/app/c": "5"})
            assert ": 410" in errors()
            client.delete("/app/c")
            shows({})


def test_the_program_prints_many_pages_and_any_bytes(tmp_path):
    prefix, text = "/a +&é/", "é: \u2028\n\n" * 20_000
    keys = {f"{prefix}{number}": "" for number in range(2000)}
    with local_cluster(tmp_path, 1) as cluster, client_of(cluster.nodes[1]) as client:
        puts = [txn.Put(key, "") for key in keys]
        for start in range(0, len(puts), 100):
            client.txn([], puts[start : start + 100])
        client.put(prefix.encode() + b"\xff", b"\xff")  # begins the third page
        keys["base64:L2EgKybDqS//"] = {"base64": "/w=="}
        url = cluster.nodes[1].url + "/"
        with running_node(tmp_path, EXAMPLE, prefix, url) as (states, _):
            assert until(states, "it lists") == [keys]
            client.put(prefix, text)
            assert until(lambda: states()[1:], "it watches") == [keys | {prefix: text}]


def run_example(*arguments):
    return subprocess.run(
        node_command(EXAMPLE, *arguments),
        env=os.environ | {"KVDB_TOKEN": "ann.secret"},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


def test_a_cut_revision_a_proxy_error_other_clusters_and_a_refusal():
    def listed(revision):
        return 200, {}, json.dumps({"revision": revision, "keys": [], "next": None})

    def put(key, id_line="", fingerprint="c 1=a"):
        event = f'event: put\n{id_line}data: {{"key": "{key}", "value": ""}}\n\n'
        return 200, {"X-Kvdb-Fingerprint": fingerprint}, event

    script = [
        ("limit=1000", listed(5)),
        ("since=5", put("/cut")),
        ("since=5", (502, {}, "<h1>Bad Gateway</h1>")),
        ("since=5", put("/whole", "id: 6\n", "c 1=a 2=b")),
        ("since=6", put("/foreign", "id: 7\n", "c 1=x")),
        ("limit=1000", listed(9)),
        ("since=9", (400, {}, '{"detail": "revision 9 is in the future"}')),
        ("limit=1000", (403, {}, '{"detail": "not for ann"}')),
    ]
    seen = []

    def respond(request):
        seen.append((request.path.split("&")[-1], request.headers["Authorization"]))
        return script[len(seen) - 1][1]

    with web_server(respond) as url:
        done = run_example("/", url)
    assert seen == [(query, "Bearer ann.secret") for query, _ in script]
    assert (done.returncode, done.stdout) == (1, '{}\n{"/whole":""}\n{}\n')
    assert done.stderr.endswith("\n403 not for ann\n")


@pytest.mark.parametrize("arguments", [(), ("/app/",), ("/app/", "no URL")])
def test_wrong_arguments_get_one_line(arguments):
    done = run_example(*arguments)
    [line] = done.stderr.splitlines()
    assert done.returncode == 1 and "URL" in line
