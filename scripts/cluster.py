"""
Start and stop the nodes of the Procfile as daemons on this machine.

    python scripts/cluster.py start|stop|status [N]

Pid and log files are kept under run/, data under data/.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
RUN = ROOT / "run"
START_SECONDS = 30.0
STOP_SECONDS = 15.0

AFRESH = "To delete all keys and start afresh: make stop && rm -r data && make run"

DIRECTLY = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""Bypasses proxies set in the environment: they cannot reach local ports."""


class Node:
    """One line of the Procfile."""

    def __init__(self, name: str, command: str) -> None:
        words = [w for w in shlex.split(command) if w not in ("exec", "-n")]
        words = [w for w in words if not w.startswith("--pidfile")]
        options = words[words.index("kvdb") :]
        self.name = name
        self.number = options[options.index("--id") + 1]
        self.port = int(options[options.index("--port") + 1])
        self.pid_file = RUN / f"{name}.pid"
        self.log_file = RUN / f"{name}.log"
        self.earlier_log = ""
        self.command = [
            str(Path(sys.executable).parent / "twistd"),
            f"--pidfile={self.pid_file}",
            f"--logfile={self.log_file}",
            *options,
        ]

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"http://127.0.0.1:{self.port}"

    def pid(self) -> int | None:
        """The process id, if the node runs; the pid file alone may be stale."""
        try:
            pid = int(self.pid_file.read_text())
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except (OSError, ValueError):
            return None
        return pid if f"--pidfile={self.pid_file}".encode() in words else None

    def ask(self, path: str) -> dict[str, Any] | None:
        """The JSON response to a GET, or None."""
        try:
            with DIRECTLY.open(self.url + path, timeout=1) as answer:
                value: dict[str, Any] = json.load(answer)
                return value
        except (OSError, ValueError):
            return None

    def others(self, known: list[str]) -> dict[str, str]:
        """The client URLs of members that are not in `known`, by id."""
        found: Any = (self.ask("/_/members") or {}).get("members", [])
        return {
            str(member["id"]): member.get("client_url") or "no client URL reported"
            for member in found
            if str(member["id"]) not in known
        }

    def launch(self) -> subprocess.Popen[str] | None:
        """Begin to start the node, unless it runs."""
        if self.pid() is not None:
            return None
        self.pid_file.unlink(missing_ok=True)
        self.earlier_log = self.log()
        pipe = subprocess.PIPE
        return subprocess.Popen(
            self.command, cwd=ROOT, stdout=pipe, stderr=pipe, text=True
        )

    def has_started(self, process: subprocess.Popen[str] | None) -> bool:
        """Wait for what `launch` began; return whether the node runs."""
        if process is None:
            print(f"{self.name} is already running")
            return True
        output, errors = process.communicate()
        if process.returncode:
            print(f"{self.name} did not start:")
            print((errors or output).strip() or self.log_tail())
            return False
        return True

    def wait_ready(self, deadline: float) -> bool:
        """Return whether the node is ready before `deadline`."""
        while time.monotonic() < deadline:
            if self.ask("/_/ready") is not None:
                return True
            if self.was_removed() or self.why_held_back():
                break
            if self.pid() is None and time.monotonic() > deadline - START_SECONDS + 3:
                break
            time.sleep(0.1)
        return False

    def was_removed(self) -> bool:
        """Whether the node has ended since `launch`, because it is no member."""
        news = self.log().removeprefix(self.earlier_log)
        removal = f"member {self.number} was removed from the cluster"
        return self.pid() is None and removal in news

    def why_held_back(self) -> str:
        """The node's alarms if it refuses to found a second cluster; else empty."""
        state = self.ask("/_/status") or {}
        is_held_back = "held-back" in state.get("conditions", ())
        return "\n".join(state["alarms"]) if is_held_back else ""

    def stop(self) -> bool:
        """Stop the node; return whether it has stopped."""
        pid = self.pid()
        if pid is None:
            print(f"{self.name} is not running")
            return True
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS
        while self.pid() is not None:
            if time.monotonic() > deadline:
                print(f"{self.name} (process {pid}) did not stop; see {self.log_file}")
                return False
            time.sleep(0.05)
        print(f"{self.name} stopped")
        return True

    def log(self) -> str:
        """The text of the log; empty if there is none."""
        try:
            return self.log_file.read_text(errors="replace")
        except OSError:
            return ""

    def log_tail(self) -> str:
        """The last lines of the log."""
        return "\n".join(self.log().splitlines()[-15:]) or "(no log)"


def read_procfile() -> list[Node]:
    """The nodes of the Procfile."""
    text = (ROOT / "Procfile").read_text()
    return [Node(*m.groups()) for m in re.finditer(r"(?m)^(\w+):\s*(.+)$", text)]


def say_who_runs(nodes: list[Node]) -> None:
    """List the nodes that still run after an error."""
    running = [node.name for node in nodes if node.pid() is not None]
    if running:
        print(f"still running: {', '.join(running)}; make stop stops all")


def why_not_one_cluster(nodes: list[Node]) -> str:
    """Advice if those of `nodes` that run are of several clusters; else empty."""
    clusters: dict[str, list[str]] = {}
    for node in nodes:
        if node.pid() is not None and (state := node.ask("/_/status")):
            clusters.setdefault(state["cluster_id"], []).append(node.name)
    if len(clusters) <= 1:
        return ""
    groups = "; ".join(" and ".join(names) for names in clusters.values())
    return (
        f"The data in data/ is that of separate clusters: {groups}.  To keep one, and"
        ' let the others join it, see "Two clusters" in docs/guides/troubleshooting.md.'
    )


def wait_for_cluster(nodes: list[Node]) -> list[Node]:
    """Return the ready ones of `nodes`; after a failure, say why and return none."""
    deadline = time.monotonic() + START_SECONDS
    ready = []
    for node in nodes:
        print(f"{node.name}: waiting for {node.url} ", end="", flush=True)
        if node.wait_ready(deadline):
            print("- ready")
            ready.append(node)
        elif node.was_removed():
            print(f"- stays down: member {node.number} was removed from the cluster")
        elif why := node.why_held_back():
            print(f"- holds back:\n{why}\n{AFRESH}")
            return []
        else:
            print("- not ready in time.  The last lines of its log:")
            print(node.log_tail())
            return []
    if why := why_not_one_cluster(read_procfile()):
        print(f"{why}\n{AFRESH}")
        return []
    return ready


def start(nodes: list[Node], everybody: bool) -> int:
    """Start `nodes` and print example commands; return the exit status."""
    RUN.mkdir(exist_ok=True)
    launched = [(node, node.launch()) for node in nodes]
    started = [node for node, process in launched if node.has_started(process)]
    if len(started) < len(nodes):
        say_who_runs(nodes)
        return 1
    ready = wait_for_cluster(nodes)
    if not ready:
        say_who_runs(nodes)
        return 1
    if everybody:
        first, last = ready[0], ready[-1]
        print(
            "\nTry:\n"
            f"  curl -L {first.url}/my-key -XPUT -d hello\n"
            f"  curl -L {last.url}/my-key\n"
            "\nmake stop N=2 stops member 2, make stop stops all."
            "\nLogs are in run/, data in data/."
            f"\nDashboard: {first.url}/_/ui/"
        )
    return 0


def show(nodes: list[Node], everybody: bool) -> int:
    """Print the state of `nodes`, and members that are not in the Procfile."""
    others: dict[str, str] = {}
    for node in nodes:
        state = node.ask("/_/status") or {}
        role = state.get("role", "running, not ready" if node.pid() else "stopped")
        print(f"{node.name}  {node.url}  {role}")
        others = others or node.others([other.number for other in nodes])
    if everybody:
        for number, url in sorted(others.items()):
            print(f"member {number} (not in the Procfile): {url}")
    return 0


def main(words: list[str]) -> int:
    """Run a command; return the exit status."""
    nodes = read_procfile()
    verb = words[0] if words else ""
    if verb not in ("start", "stop", "status") or len(words) > 2:
        print(__doc__.strip())
        return 2
    chosen = nodes
    if len(words) == 2:
        chosen = [node for node in nodes if node.number == words[1]]
        if not chosen:
            numbers = ", ".join(node.number for node in nodes)
            print(f"member {words[1]} is not in the Procfile, which has {numbers}")
            return 2
    if verb == "start":
        return start(chosen, everybody=len(words) == 1)
    if verb == "stop":
        stopped = [node.stop() for node in reversed(chosen)]
        return 0 if all(stopped) else 1
    return show(chosen, everybody=len(words) == 1)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        print("\ninterrupted; make stop stops what was started")
        sys.exit(130)
    except BrokenPipeError:  # as in `make run | head`
        os._exit(128 + signal.SIGPIPE)
