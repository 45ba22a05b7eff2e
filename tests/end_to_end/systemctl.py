"""
A stand-in for `systemctl` on the machines of `machines.py`.  It runs a service's
`ExecStart` as its `User`, and waits for its notification, but applies no sandbox.
"""

import os
import pwd
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

PID_FILE = Path("/run/kvdb.pid")
NOTIFY_SOCKET = "/run/kvdb.notify"
LOG = Path("/var/log/kvdb.log")


def running_pid():
    """The id of the member's process, unless it has ended."""
    try:
        pid = int(PID_FILE.read_text())
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return None
    return None if state == "Z" else pid


def stop():
    if pid := running_pid():
        os.kill(pid, signal.SIGTERM)
    while running_pid():
        time.sleep(0.05)


def start(name):
    lines = Path("/etc/systemd/system", name).read_text().splitlines()
    unit = dict(one.split("=", 1) for one in lines if "=" in one and one[0] != "#")
    user = pwd.getpwnam(unit["User"])
    state = Path("/var/lib", unit["StateDirectory"])
    state.mkdir(0o700, exist_ok=True)
    os.chown(state, user.pw_uid, user.pw_gid)
    command = [
        *("setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}"),
        *("--clear-groups", *os.environ["PRIVILEGES"].split()),
        *shlex.split(unit["ExecStart"].replace("%S", "/var/lib")),
    ]
    directory = unit.get("WorkingDirectory", "/").replace("%S", "/var/lib")
    if unit["Type"] == "oneshot":
        return subprocess.run(command, cwd=directory, env={}, check=False).returncode
    Path(NOTIFY_SOCKET).unlink(missing_ok=True)
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notes,
        LOG.open("a") as log,
    ):
        notes.bind(NOTIFY_SOCKET)
        notes.settimeout(0.2)
        os.chmod(NOTIFY_SOCKET, 0o666)
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={"NOTIFY_SOCKET": NOTIFY_SOCKET},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        PID_FILE.write_text(str(process.pid))
        while process.poll() is None:
            try:
                if b"READY=1" in notes.recv(4096):
                    return 0
            except TimeoutError:
                continue
    return f"{name} has failed: {LOG.read_text()[-2000:]}"


def main(verb, *words):
    if verb == "is-active":
        return 0 if running_pid() else 3
    if verb == "kill":
        os.kill(running_pid(), signal.Signals["SIG" + words[0].partition("=")[2]])
    elif verb == "stop":
        stop()
    elif verb == "restart":
        stop()
        return start(words[-1])
    elif verb == "start":
        return start(words[-1])
    elif verb not in ("daemon-reload", "enable"):
        return f"unknown command {verb}"
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
