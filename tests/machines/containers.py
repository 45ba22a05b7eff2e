"""
Debian machines under systemd-nspawn, each with systemd as its first process.

    admin (10.79.0.254, the bridge) --+-- db1 (10.79.0.1)
                                      +-- ...
                                      +-- db4 (10.79.0.4)

Each machine has a network namespace and a cgroup of its own, and no route out.  Its
disk is an overlay over the shared root, and outlasts the run.

Rules:

* Only what this process has created is removed: processes by their ids, namespaces and
  cgroups by names that contain the id of this process.
* Cgroups are created below this process's own, and only in hierarchies without a
  controller, so the machines stay within the limits that this process has.
* Each overlay is mounted in the mount namespace of its machine, and ends with it.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.machines.supplies import FILES, run
from tests.support.processes import until

ADMIN = "admin"
USER = "alice"
"""The administrator's account on every machine, which may use sudo."""

ADDRESSES = {ADMIN: "10.79.0.254"} | {f"db{n}": f"10.79.0.{n}" for n in (1, 2, 3, 4)}
HOSTS = tuple(host for host in ADDRESSES if host != ADMIN)
PROGRAMS = (
    *("debootstrap", "systemd-nspawn", "ip", "unshare", "nsenter", "pgrep"),
    "rclone",
)
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
BOOT_SECONDS = 120
COMMAND_SECONDS = 1200
REBOOTED = 133
"""The exit status of systemd-nspawn when its machine wants to be started again."""


class Unavailable(Exception):
    """Containers cannot be started here; the message says why."""


def check_host():
    """@raise Unavailable: a program or a privilege is missing."""
    if os.geteuid() != 0:
        raise Unavailable("containers require root")
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        raise Unavailable(
            f"{', '.join(missing)} not found:"
            " apt-get install debootstrap systemd-container iproute2 procps rclone"
        )
    trial = "mount -t tmpfs none /run && ip link add trial type bridge"
    try:
        run("unshare", "--mount", "--net", "--pid", "--fork", "sh", "-c", trial)
    except AssertionError as error:
        raise Unavailable(f"namespaces cannot be created: {error}") from None
    if "overlay" not in Path("/proc/filesystems").read_text().split():
        raise Unavailable("the kernel has no overlay file system: modprobe overlay")
    _own_cgroups()


def check_boot(directory, supplies):
    """
    Boot a stock machine in `directory`.  If that works, a later failure is no skip.

    @raise Unavailable: it does not boot.
    """
    container = Container("trial", directory, [supplies.root], supplies.files)
    try:
        with container:
            container.wait_until_booted()
    except AssertionError as error:
        raise Unavailable(str(error)) from None
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _own_cgroups():
    """
    Return the cgroups below which a machine needs its own.  There are none if this
    machine runs systemd, which gives each container a scope.

    @raise Unavailable: there is no suitable hierarchy.
    """
    if Path("/run/systemd/system").exists():
        return []
    found = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if name := {"name=systemd": "systemd", "": "unified"}.get(controllers):
            found.append(Path(f"/sys/fs/cgroup/{name}{path}"))
    found = [path for path in found if os.access(path, os.W_OK)]
    if not found:
        raise Unavailable(
            "systemd does not run here, and neither /sys/fs/cgroup/systemd nor"
            " /sys/fs/cgroup/unified is a writable cgroup hierarchy"
        )
    return found


class Container:
    """
    One machine, whose disk is `directory` over the read-only `layers`.

    As a context manager, it creates the machine's namespace and boots the machine, and
    removes both at the end.
    """

    def __init__(self, host, directory, layers, files):
        self.host = host
        self.name = f"kvdb-{os.getpid()}-{host}"
        self._directory = directory
        self._layers = layers
        self._files = files
        self._cgroups = [path / self.name for path in _own_cgroups()]
        self._nspawn = None
        self._init = None

    def __enter__(self):
        with ExitStack() as cleanup:
            run("ip", "netns", "add", self.name)
            cleanup.callback(run, "ip", "netns", "delete", self.name)
            cleanup.callback(self.stop)
            self.boot()
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *error):
        self._cleanup.close()

    def boot(self):
        """Start the machine, without waiting for it."""
        upper, work, root = (self._directory / n for n in ("upper", "work", "root"))
        for path in (upper / "etc", work, root, *self._cgroups):
            path.mkdir(parents=True, exist_ok=True)
        (upper / "etc/hostname").write_text(f"{self.host}\n")
        # As on every Debian machine, its own name is a loopback address.
        hosts = {"localhost": "127.0.0.1", **ADDRESSES, self.host: "127.0.1.1"}
        (upper / "etc/hosts").write_text(
            "".join(f"{address} {name}\n" for name, address in hosts.items())
        )
        lower = ":".join(map(str, self._layers))
        overlay = f"lowerdir={lower},upperdir={upper},workdir={work}"
        nspawn = [
            *("systemd-nspawn", "--register=no", "--link-journal=no"),
            *(["--keep-unit"] if self._cgroups else []),
            *("--timezone=off", "--resolv-conf=off", "--console=passive"),
            f"--network-namespace-path=/run/netns/{self.name}",
            f"--bind-ro={self._files}:{FILES}",
            *("-M", self.name, "-D", str(root), "-b"),
        ]
        script = [
            *(f"echo $$ > {shlex.quote(str(p))}/cgroup.procs" for p in self._cgroups),
            shlex.join(["mount", "-t", "overlay", "overlay", "-o", overlay, str(root)]),
            f"exec {shlex.join(nspawn)}",
        ]
        with (self._directory / "nspawn.log").open("w") as log:
            self._nspawn = subprocess.Popen(
                ["unshare", "--mount", "sh", "-ec", "\n".join(script)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # after Ctrl-C, `stop` still finds it running
            )

    def wait_until_booted(self):
        """Wait until the machine accepts ssh connections."""

        def has_booted():
            if self._nspawn.poll() is not None:
                log = (self._directory / "nspawn.log").read_text()
                raise AssertionError(f"{self.host} does not boot: {log}")
            self._init = self._init or self._find_init()
            return self._init and self.path("/run/sshd.pid").exists()

        until(has_booted, f"the boot of {self.host}", BOOT_SECONDS)

    def _find_init(self):
        words = ["pgrep", "--parent", str(self._nspawn.pid), "--exact", "systemd"]
        found = subprocess.run(words, capture_output=True, check=False).stdout
        return int(found) if found else None

    def enter(self):
        """Return the words that run a program on this machine, as root."""
        nsenter = ["nsenter", f"--target={self._init}", "--all"]
        return [*nsenter, "env", "-i", f"PATH={PATH}", "LANG=C.UTF-8"]

    def path(self, name):
        """Return the path at which this process sees the machine's file `name`."""
        return Path(f"/proc/{self._init}/root{name}")

    @property
    def is_running(self):
        return self._nspawn is not None and self._nspawn.poll() is None

    def finish_reboot(self):
        """Wait until the machine has shut down for a reboot, and start it again."""
        assert self._nspawn.wait(BOOT_SECONDS) == REBOOTED
        self.stop()
        self.boot()
        self.wait_until_booted()

    def erase(self):
        """Kill the machine, and boot it with the disk of a new one."""
        self.kill()
        self.stop()
        for name in ("upper", "work"):
            shutil.rmtree(self._directory / name)
        self.boot()

    def kill(self):
        """End all processes of the machine at once."""
        if self.is_running:
            with suppress(ProcessLookupError):
                os.kill(self._find_init() or self._nspawn.pid, signal.SIGKILL)
            self._nspawn.wait(BOOT_SECONDS)

    def stop(self):
        """Shut the machine down if it runs, and remove its cgroups."""
        if self.is_running:
            self._nspawn.terminate()
            try:
                self._nspawn.wait(BOOT_SECONDS)
            except subprocess.TimeoutExpired:
                self.kill()
        self._init = None
        for cgroup in self._cgroups:
            for path, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(path)


class Machines:
    """
    The administrator's machine and four more, whose disks are in `directory`.

    The administrator's machine starts with kvdb 0.12.0, and so do those in `released`.
    The others are stock Debian.
    """

    def __init__(self, directory, supplies, released=()):
        self.directory = directory
        self.containers = {}
        for host in ADDRESSES:
            layers = [supplies.root]
            if host in (ADMIN, *released):
                layers.insert(0, supplies.released)
            self.containers[host] = Container(
                host, directory / host, layers, supplies.files
            )

    def __enter__(self):
        is_new = not self.directory.exists()
        with ExitStack() as cleanup:
            for container in self.containers.values():
                self._connect(cleanup.enter_context(container))
            for container in self.containers.values():
                container.wait_until_booted()
            if is_new:
                self._add_user()
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *error):
        self._cleanup.close()

    def _connect(self, container):
        here = ("ip", "-n", container.name)
        admin = ("ip", "-n", self.containers[ADMIN].name)
        if container.host == ADMIN:
            run(*here, "link", "add", "eth0", "type", "bridge")
        else:
            peer = ("peer", "name", "eth0", "netns", container.name)
            run(*admin, "link", "add", container.host, "type", "veth", *peer)
            run(*admin, "link", "set", container.host, "master", "eth0", "up")
        run(*here, "addr", "add", f"{ADDRESSES[container.host]}/24", "dev", "eth0")
        run(*here, "link", "set", "eth0", "up")
        run(*here, "link", "set", "lo", "up")

    def _add_user(self):
        """Create the administrator's account, with a key that opens every machine."""
        self._add_account(ADMIN)
        # All machines have the host key of the root that they share.
        self.type(
            "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 &&"
            ' echo "db? $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > .ssh/known_hosts'
        )
        for host in HOSTS:
            self._add_account(host)

    def _add_account(self, host):
        self.as_root(
            host,
            f"useradd --create-home --shell /bin/bash {USER}\n"
            f"echo '{USER} ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/{USER}\n"
            f"install -d -m 700 -o {USER} -g {USER} ~{USER}/.ssh",
        )
        if host != ADMIN:
            key = (self.home() / ".ssh/id_ed25519.pub").read_text()
            path = self.containers[host].path(f"/home/{USER}/.ssh/authorized_keys")
            path.write_text(key)

    def reinstall(self, hosts):
        """Make stock machines of `hosts`.  All lose their power at the same moment."""
        for host in hosts:
            self.containers[host].kill()
        for host in hosts:
            self.containers[host].erase()
        for host in hosts:
            self.containers[host].wait_until_booted()
            self._add_account(host)

    def save_journals(self):
        """Write the journal of each running machine to `HOST.journal`."""
        for host, container in self.containers.items():
            if container.is_running:
                journal = self.as_root(host, "journalctl --no-pager")
                (self.directory / f"{host}.journal").write_text(journal)

    def home(self):
        """The administrator's home directory on their own machine."""
        return self.containers[ADMIN].path(f"/home/{USER}")

    def as_root(self, host, script):
        """Run a script on a machine, without ssh, and return its output."""
        words = [*self.containers[host].enter(), "sh", "-ec", script]
        return run(*words, timeout=COMMAND_SECONDS)

    def start(self, words, **streams):
        """Start a program as the administrator, on their own machine."""
        home = f"/home/{USER}"
        return subprocess.Popen(
            [
                *self.containers[ADMIN].enter(),
                *("setpriv", f"--reuid={USER}", f"--regid={USER}", "--init-groups"),
                *("env", f"--chdir={home}", f"HOME={home}"),
                *(f"PATH=/opt/kvdb/bin:{PATH}", *words),
            ],
            text=True,
            **streams,
        )

    def type(self, command, status=0, kill_at=None):
        """
        Run a command as the administrator, log it, and return its output.

        @param kill_at: a text at which the command, a single program, gets SIGKILL.
        """
        with (self.directory / "commands.log").open("a+") as log:
            print(f"$ {command}", file=log, flush=True)
            begin = log.tell()
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            script = f"echo $$ > pid; exec env {command}" if kill_at else command
            with self.start(["sh", "-c", script], **streams) as process:

                def is_due():
                    printed = Path(log.name).read_bytes()[begin:].decode()
                    return kill_at in printed or process.poll() is not None

                try:
                    if kill_at:
                        until(is_due, kill_at, COMMAND_SECONDS)
                    if kill_at and process.poll() is None:
                        self.as_root(ADMIN, f"kill -KILL $(cat ~{USER}/pid)")
                    process.wait(COMMAND_SECONDS)
                finally:
                    process.kill()
            log.seek(begin)
            output = log.read()
        assert process.returncode == status, f"$ {command}\n{output}"
        return output
