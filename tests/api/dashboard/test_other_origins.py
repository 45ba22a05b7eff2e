"""Pages of other origins: what a browser lets them do with a real member."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.api.dashboard.browser import open_page
from tests.support.processes import LocalCluster, local_cluster
from tests.support.steady import LONG_REQUESTS

HOST = "127.0.0.1"

READ = """async (url) => {
  const got = await fetch(url + "/k");
  return [got.status, await got.text(), got.headers.get("etag")];
}"""
WRITE = """async ([url, etag, value]) => {
  const put = await fetch(url + "/k", {
    method: "PUT", body: value, headers: etag ? { "If-Match": etag } : {} });
  return put.status;
}"""
WATCH = """(url) => new Promise((resolve, reject) => {
  const source = new EventSource(url + "/_/watch?key=/k");
  const seen = [];
  source.onerror = () => { source.close(); reject(new Error("refused")); };
  source.addEventListener("ready", () =>
    fetch(url + "/k", { method: "PUT", body: "w" }));
  source.addEventListener("put", (event) => {
    source.close();
    resolve(JSON.parse(event.data).value);
  });
})"""
BLIND = """async ([url, body]) => {
  const sent = await fetch(url + "/_/txn", { method: "POST", mode: "no-cors", body });
  return sent.type;
}"""
"""A write that a browser sends without a preflight, and whose response it hides."""


class EmptyPage(BaseHTTPRequestHandler):
    """Serves an empty page at every address."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><link rel=icon href=data:,>")

    def log_message(self, *_: Any) -> None: ...


@pytest.fixture(scope="module")
def sites() -> Iterator[list[str]]:
    """The origins of two web servers."""
    servers = [ThreadingHTTPServer((HOST, port), EmptyPage) for port in (0, 0)]
    for server in servers:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    yield [f"http://{HOST}:{server.server_port}" for server in servers]
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.fixture(scope="module")
def member(
    sites: list[str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LocalCluster]:
    """A member that allows pages of the first origin."""
    directory: Path = tmp_path_factory.mktemp("origins")
    with local_cluster(
        directory, 1, "--allowed-origins", sites[0], *LONG_REQUESTS
    ) as cluster:
        yield cluster


def test_an_allowed_origin_reads_writes_and_watches(
    browser: Any, sites: list[str], member: LocalCluster
) -> None:
    node = member.leader()
    assert node.put("k", b"first").status == 204
    with open_page(browser, strict=False) as page:
        page.goto(sites[0])
        status, text, etag = page.evaluate(READ, node.url)
        assert (status, text) == (200, "first")
        assert page.evaluate(WRITE, [node.url, etag, "second"]) == 204
        assert page.evaluate(WRITE, [node.url, etag, "third"]) == 412, "it sees errors"
        assert node.get("k") == b"second"
        assert page.evaluate(WATCH, node.url) == "w"


def test_another_origin_is_refused(
    browser: Any, sites: list[str], member: LocalCluster
) -> None:
    node = member.leader()
    assert node.put("k", b"first").status == 204
    error = pytest.importorskip("playwright.sync_api").Error
    transaction = json.dumps({"then": [{"put": "/k", "value": "blind"}]})
    with open_page(browser, strict=False) as page:
        page.goto(sites[1])
        for script, argument, message in (
            (READ, node.url, "Failed to fetch"),
            (WRITE, [node.url, None, "second"], "Failed to fetch"),
            (WATCH, node.url, "refused"),
        ):
            with pytest.raises(error, match=message):
                page.evaluate(script, argument)
        assert page.evaluate(BLIND, [node.url, transaction]) == "opaque"
        assert node.get("k") == b"first"
        page.goto(sites[0])
        assert page.evaluate(BLIND, [node.url, transaction]) == "opaque"
        assert node.get("k") == b"blind", "the same request has an effect if allowed"
