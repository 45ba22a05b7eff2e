"""
Machines on which a test types the commands that `kvdbctl init` prints.

`Namespaces` gives each machine its own network, `/etc` and `/var`, which exist only as
long as a process that holds them.  `Loopback` gives it an address and a home directory.
In both, `scp` is `cp`, `ssh` is a shell on the machine, and the administrator has no
privileges except through `sudo`.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tests.chaos.network import entry
from tests.support.processes import PATIENCE, free_ports

NOBODY = 65534
READ_ANYTHING = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
COMMAND_SECONDS = 180


def has_namespaces():
    """Whether this process can create namespaces with several users in them."""
    command = entry() if os.geteuid() == 0 and shutil.which("useradd") else None
    return command is not None and "--map-root-user" not in command


class Machines:
    """
    What both kinds of machines share.

    @ivar hosts: four hosts, of which the last one is spare.
    @ivar init_options: what `kvdbctl init` needs on these machines.
    """

    hosts: list[str]
    init_options: list[str]
    peer_port: int

    def __init__(self, directory, programs):
        self.directory = directory
        self.programs = programs
        self.privileges = ()
        self.as_user = []
        if os.geteuid() == 0:
            ids = (f"--reuid={NOBODY}", f"--regid={NOBODY}")
            self.as_user = ["setpriv", *ids, "--clear-groups"]
            trial = [*self.as_user, programs / "python", "-c", ""]
            if subprocess.run(trial, capture_output=True, check=False).returncode:
                self.privileges = READ_ANYTHING  # Python is in root's home directory
                self.as_user += READ_ANYTHING
        self.tools = directory / "tools"
        self.tools.mkdir()
        self._add_tool("sudo", 'exec "$@"')
        self.environment = {
            "PATH": f"{self.tools}:{programs}:/usr/sbin:/usr/bin:/sbin:/bin",
            "PRIVILEGES": " ".join(self.privileges),
        }

    def _add_tool(self, name, script):
        (self.tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.tools / name).chmod(0o755)

    def home(self, host="administrator"):
        """The home directory of the unprivileged user on a machine."""
        path = self.directory / "homes" / host.replace(":", "_")
        if not path.exists():
            path.mkdir(parents=True)
            if self.as_user:
                os.chown(path, NOBODY, NOBODY)
        return path

    def start(self, words, host=None, is_root=False, **streams):
        """Start a program on a machine, by default on the administrator's."""
        home = self.home(host) if host else self.home()
        prefix = [*self.enter(host), *([] if is_root else self.as_user)]
        return subprocess.Popen(
            [*prefix, "env", f"--chdir={home}", *words],
            env={**self.environment, "HOME": str(home)},
            text=True,
            **streams,
        )

    def run(self, words, host=None, is_root=False, status=0):
        """Run a program as `start` does, check its status, and return its output."""
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with self.start(words, host, is_root, **pipes) as process:
            try:
                output, _ = process.communicate(timeout=COMMAND_SECONDS)
            finally:
                process.kill()
        print(f"{host or ''}$ {shlex.join(map(str, words))}\n{output}")
        assert process.returncode == status, output
        return output

    def type(self, command, status=0):
        """Run a command as the administrator, and return its output."""
        match shlex.split(command):
            case ["scp", "-rp", source, target]:
                host = target.removesuffix(":").strip("[]")
                assert target == (f"[{host}]:" if ":" in host else f"{host}:")
                assert ":" not in source
                return self.run(["cp", "-rp", source, self.home(host)])
            case ["ssh", "-t", host, *words]:
                return self.sudo(host, " ".join(words))
        return self.run(["sh", "-c", command], status=status)


class Namespaces(Machines):
    """Machines on a bridge, known by an IPv4 address, an IPv6 address and a name."""

    hosts = ["10.78.0.1", "fd00:78::2", "db3.example.org", "10.78.0.4"]
    init_options = []
    peer_port = 12379

    def __init__(self, directory, programs):
        super().__init__(directory, programs)
        script = Path(__file__).with_name("systemctl.py")
        self._add_tool("systemctl", f'exec {sys.executable} -I {script} "$@"')
        self._holders = {}

    def open(self):
        self._hold(None, 254)
        self._script(None, "ip link add eth0 type bridge", *self._addresses(254))
        for number, host in enumerate(self.hosts, 1):
            pid = self._hold(host, number)
            self._script(
                None,
                f"ip link add v{number} type veth peer name eth0 netns {pid}",
                f"ip link set v{number} master eth0 up",
            )
            self._script(host, *self._addresses(number))

    def _addresses(self, number):
        return (
            f"ip addr add 10.78.0.{number}/24 dev eth0",
            f"ip addr add fd00:78::{number}/64 dev eth0 nodad",
            "ip link set lo up",
            "ip link set eth0 up",
        )

    def _hold(self, host, number):
        """Create a machine's namespaces, and return the id of the process in them."""
        root = self.directory / f"root{number}"
        for name in ("etc/systemd/system", "var/lib", "var/log"):
            (root / name).mkdir(parents=True)
        (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
        (root / "etc/group").write_text("root:x:0:\n")
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        # As on Debian, a machine's own name is a loopback address.
        address = "127.0.1.1" if number == 3 else "10.78.0.3"
        (root / "etc/hosts").write_text(f"{address} {self.hosts[2]}\n")
        if os.path.exists("/etc/ld.so.cache"):
            shutil.copy("/etc/ld.so.cache", root / "etc")
        script = (
            f"mount -t tmpfs none /run && mount --bind {root}/var/lib /var/lib"
            f" && mount --bind {root}/var/log /var/log && mount --bind {root}/etc /etc"
            " && echo ready && exec cat"
        )
        unshare = ["unshare", "--net", "--mount", "--propagation", "private"]
        holder = self._holders[host] = subprocess.Popen(
            [*unshare, "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert holder.stdout.readline() == b"ready\n"
        return holder.pid

    def _script(self, host, *lines):
        self.run(["sh", "-ec", "\n".join(lines)], host, is_root=True)

    def enter(self, host):
        return ["nsenter", f"--target={self._holders[host].pid}", "--net", "--mount"]

    def sudo(self, host, command):
        assert command.startswith("sudo ")
        return self.run(["sh", "-c", command], host, is_root=True)

    def kill(self, host):
        self._script(host, "! systemctl is-active || systemctl kill --signal=KILL")

    def status_on(self, host):
        return self.sudo(host, "sudo kvdbctl status")

    def back_up_on(self, host):
        return self.sudo(host, "sudo systemctl start kvdb-backup.service")

    def close(self):
        for host, holder in self._holders.items():
            if host is not None and holder.poll() is None:
                self.kill(host)
            holder.communicate(timeout=PATIENCE)
        for log in sorted(self.directory.glob("root*/var/log/kvdb.log")):
            print(f"--- {log}\n{log.read_text()[-5000:]}")


class Loopback(Machines):
    """Machines without root and systemd, whose members run from their directories."""

    hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4"]

    def open(self):
        port, self.peer_port = free_ports(2)
        self.init_options = ["--port", str(port), "--peer-port", str(self.peer_port)]
        self._members = {}
        self._commands = {}

    def enter(self, host):
        return []

    def sudo(self, host, command):
        """Restart a member, or follow the advice with which `install` is refused."""
        if "systemctl restart" in command:
            self._members[host].terminate()
            self._members[host].wait(PATIENCE)
        else:
            refusal = self.run(["sh", "-c", command], host, status=2)
            self._commands[host] = refusal.partition("as any user: ")[2]
        if host not in self._members or self._members[host].poll() is not None:
            before, _, program = self._commands[host].rpartition(" && ")
            with (self.home(host) / "log").open("a") as log:
                self._members[host] = self.start(
                    ["sh", "-c", f"{before} && exec {program}"],
                    host,
                    stdout=log,
                    stderr=log,
                )
        return ""

    def kill(self, host):
        self._members[host].kill()
        self._members[host].wait(PATIENCE)

    def status_on(self, host):
        return self.run(["kvdbctl", "--profile", f"kvdb-{host}", "status"], host)

    def back_up_on(self, host):
        words = ["--profile", f"kvdb-{host}", "snapshot", "save", "today.backup"]
        return self.run(["kvdbctl", *words], host)

    def close(self):
        for host in self._members:
            self.kill(host)
            print(f"--- {host}\n{(self.home(host) / 'log').read_text()[-5000:]}")
