"""The first commands of the README: make run, start, stop and status."""

from __future__ import annotations

import socket

from tests.support.checkout import Checkout, checkout
from tests.support.processes import ask, until

__all__ = ["checkout"]


def test_make_run(checkout: Checkout) -> None:
    urls = [f"http://127.0.0.1:{port}" for port in checkout.ports[:3]]
    said = checkout.say("start")
    assert said[:3] == [
        f"kvdb{number}: waiting for {url} - ready"
        for number, url in enumerate(urls, start=1)
    ]
    assert f"  curl -L {urls[0]}/my-key -XPUT -d hello" in said
    assert ask("PUT", f"{urls[0]}/my-key", b"hello").status == 204
    assert ask("GET", f"{urls[2]}/my-key").body == b"hello"
    roles = [line.split()[2] for line in checkout.say("status")]
    assert sorted(roles) == ["follower", "follower", "leader"]
    assert checkout.say("stop", "2") == ["kvdb2 stopped"]
    assert checkout.say("status", "2") == [f"kvdb2  {urls[1]}  stopped"]
    assert ask("PUT", f"{urls[0]}/my-key", b"bar").status == 204
    assert checkout.say("start", "2") == [f"kvdb2: waiting for {urls[1]} - ready"]
    assert ask("GET", f"{urls[1]}/my-key").body == b"bar"
    assert ask("POST", f"{urls[0]}/4", b"http://127.0.0.1:1").status == 204
    assert checkout.say("status")[3:] == [
        "member 4 (not in the Procfile): no client URL reported"
    ]
    assert ask("DELETE", f"{urls[0]}/3").status == 204
    third = checkout.path / "run" / "kvdb3.pid"
    until(lambda: not third.exists(), "member 3 ends")
    said = checkout.say("start")
    assert said[:2] == ["kvdb1 is already running", "kvdb2 is already running"]
    assert said[4].endswith("stays down: member 3 was removed from the cluster")
    assert f"  curl -L {urls[1]}/my-key" in said
    assert "member 9 is not in the Procfile" in checkout.say("stop", "9", status=2)[0]
    assert checkout.say("stop") == [
        "kvdb3 is not running",
        "kvdb2 stopped",
        "kvdb1 stopped",
    ]


def test_the_data_of_separate_clusters(checkout: Checkout) -> None:
    procfile = checkout.path / "Procfile"
    alone = (
        f"kvdb{n}: twistd kvdb --id {n} --port {checkout.ports[n - 1]}"
        f" --cluster {n}=http://127.0.0.1:{checkout.ports[n + 2]}\n"
        for n in (1, 2)
    )
    procfile.write_text("".join(alone))
    said = checkout.say("start", status=1)
    assert "separate clusters: kvdb1; kvdb2." in said[2] and "afresh" in said[3]


def test_port_in_use(checkout: Checkout) -> None:
    """The nodes that still run are listed."""
    with socket.create_server(("127.0.0.1", checkout.ports[1])):
        said = checkout.say("start", status=1)
    assert said[0] == "kvdb2 did not start:"
    assert "cannot listen there (address already in use).  ss -tanp shows" in said[1]
    assert said[2] == "still running: kvdb1, kvdb3; make stop stops all"
