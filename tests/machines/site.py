"""A cluster on the machines: counts the commands, and checks what must hold."""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import uuid
from contextlib import contextmanager
from pathlib import Path

from tests.end_to_end.writer import PROFILE, Writer
from tests.machines.containers import HOSTS
from tests.support.processes import until

ADMIN = "kvdbctl --profile kvdb-cluster/admin"
AUDIT_LOG = "/var/lib/kvdb/audit $HOME's.log"
"""The shell's characters must arrive as text."""

WRITER_PAUSE_SECONDS = 0.1
"""Leaves most of the CPU time to the installations."""

SIZES = (2000, 2001, 3000, 3001)
"""Sizes of values, on both sides of the limits that the steps set."""


class Site:
    """
    The cluster on `machines` during one step.

    @ivar commands: how many commands the step has taken.
    @ivar writes: how many writes were acknowledged during the step.
    @ivar options: the options that each member must have, by its host.  They are kept
        for later runs, as are the acknowledged writes.
    """

    def __init__(self, machines):
        self.machines = machines
        self.commands = 0
        self.writes = 0
        self._record = machines.directory / "expected.json"
        self.options, self._acknowledged = (
            json.loads(self._record.read_text()) if self._record.exists() else ({}, {})
        )

    def type(self, command, status=0):
        """Run a command that counts towards the step, and return its output."""
        self.commands += 1
        return self.machines.type(command, status)

    def interrupt(self, command, text):
        """Kill a command once it has printed `text`; this does not count."""
        return self.machines.type(command, -signal.SIGKILL, kill_at=text)

    def ask(self, words):
        """Return the JSON with which `kvdbctl` answers; this does not count."""
        return json.loads(self.machines.type(f"{ADMIN} --json {words} 2>/dev/null"))

    def leader(self):
        [url] = [
            m["url"] for m in self.ask("status")["members"] if m["role"] == "leader"
        ]
        return url.removeprefix("https://").partition(":")[0]

    def revision(self):
        return max(one["revision"] for one in self.ask("status")["status"])

    def invocations(self):
        """Return what identifies each member's process; a restart changes it."""
        show = "systemctl show --value --property=InvocationID kvdb"
        return {host: self.machines.as_root(host, show) for host in self.options}

    @contextmanager
    def under_writes(self, profile=PROFILE):
        """Keep writing while the body runs, and fail if a write does."""
        prefix = f"/app/{uuid.uuid4().hex}/"
        writer = Writer(self.machines, prefix, profile, WRITER_PAUSE_SECONDS)
        try:
            writer.goes_on()
            yield writer
            writer.goes_on()
            writer.stop()
        finally:
            writer.process.kill()
            writer.process.wait()
        self.writes += len(writer.acknowledged())
        self._acknowledged[prefix] = len(writer.acknowledged())

    @contextmanager
    def under_fleet(self, size):
        """Let clients hold locks while the body runs, and fail if one is lost."""
        words = ["python", self._copy("fleet.py"), str(size)]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self.machines.start(words, **streams) as process:
            assert process.stdout.readline(), process.stderr.read()
            yield
            output, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors
        self.writes += int(output)

    def write(self):
        """Make some writes, and return their prefix."""
        with self.under_writes():
            pass
        return list(self._acknowledged)[-1]

    def give_up(self, prefix):
        """Check that the writes under `prefix` are gone, and expect them no more."""
        assert self.machines.type(f"{ADMIN} list {prefix} --count").strip() == "0"
        self.writes -= self._acknowledged.pop(prefix)

    @contextmanager
    def watched(self):
        """Fail if any machine says that `/greeting` is missing while the body runs."""
        words = ["python", self._copy("watch.py"), *HOSTS]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self.machines.start(words, **streams) as process:
            yield
            output, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors
        seen = json.loads(output)
        assert not seen["empty"], f"an empty store was served: {seen}"
        assert seen["found"].keys() >= self.options.keys(), seen

    def check(self):
        """Check that every member has all acknowledged writes and obeys its options."""
        self._record.write_text(json.dumps([self.options, self._acknowledged]))
        self.machines.type(f"{ADMIN} health --wait 60")
        members = self.ask("member list")["members"]
        voters = {one["url"] for one in members if one["role"] != "learner"}
        assert voters == {f"https://{host}:12379" for host in self.options}, members
        probe = f"/probe/{uuid.uuid4().hex}"
        for host, seen in self._observe(probe).items():
            lost = [
                f"{prefix}{number}"
                for prefix, count in self._acknowledged.items()
                for number in range(count)
                if seen["data"].get(f"{prefix}{number}") != str(number)
            ]
            assert not lost, f"{host} has lost {len(lost)} writes, such as {lost[0]}"
            options = self.options[host]
            anonymous = None if options.get("client-cert-auth") else 401
            assert seen["anonymous"] == anonymous, (host, seen["anonymous"])
            limit = options.get("max-value-bytes", max(SIZES))
            assert seen["sizes"] == [n for n in SIZES if n <= limit], (
                host,
                seen["sizes"],
            )
            if path := options.get("audit-log"):
                log = self.machines.containers[host].path(path)
                until(lambda log=log: probe in log.read_text(), f"{host}'s audit log")
            last = self.machines.as_root(host, "journalctl -o cat -t kvdb -n 1")
            assert last.startswith("{") == ("log-format" in options), (host, last)

    def _copy(self, name):
        """Put a script on the administrator's machine, and return its name."""
        text = Path(__file__).with_name(name).read_text()
        (self.machines.home() / name).write_text(text)
        return name

    def _observe(self, probe):
        script = self._copy("observe.py")
        request = json.dumps(
            {"hosts": list(self.options), "key": probe, "sizes": SIZES}
        )
        self.machines.type(f"python {script} {shlex.quote(request)} > seen.json")
        return json.loads((self.machines.home() / "seen.json").read_text())
