"""
One ssh session with the agent on a machine.

Rule: the command line that passes through the remote shell is a constant.  Paths,
options and keys travel as JSON on standard input, where no shell sees them.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from importlib.resources import files
from typing import IO, Any, Final, Protocol, cast

from kvdb.tools.deploy.apply.agent import MAX_QUOTED_LINES, RESPONSE_MARK
from kvdb.tools.deploy.errors import DeployError

SSH_PATIENCE_SECONDS: Final = 20
"""How long ssh waits for a connection, and between its checks that one is alive."""

MAX_GREETING_BYTES: Final = 1 << 16
"""The most bytes that ssh, sudo and the login shell may print before the agent runs."""

_READY: Final = "kvdb-agent-ready"
_PROMPT: Final = "kvdb-sudo-password:"

_LOADER: Final = (
    f'import json, sys; print("{_READY}", flush=True);'
    " exec(json.loads(sys.stdin.readline()))"
)
_SCRIPT: Final = (
    "for name in python3 python3.14 python3.13 python3.12 python3.11; do"
    ' python=$(command -v $name) && "$python" -c "$1" 2>/dev/null || continue;'
    ' [ "$(id -u)" = 0 ] && exec "$python" -I -c "$2";'
    f' exec sudo -S -p {_PROMPT} "$python" -I -c "$2";'
    " done; echo Python 3.11 to 3.14 is not installed; exit 1"
)
_VERSION_CHECK: Final = "import sys; sys.exit(sys.version_info[1] not in range(11, 15))"
_COMMAND: Final = shlex.join(["sh", "-c", _SCRIPT, "sh", _VERSION_CHECK, _LOADER])

_ADVICE: Final = {
    "IDENTIFICATION HAS CHANGED|[Hh]ost key for .* has changed": (
        "Its host key has changed. If you have reinstalled the machine, run"
        ' "ssh-keygen -R {host}", and accept the new key with "ssh {host}"'
    ),
    "Host key verification failed": (
        'Its host key is not known here: run "ssh {host}" in a terminal to check and'
        " accept the key, or add it to ~/.ssh/known_hosts"
    ),
    r"Permission denied \(|Too many authentication failures": (
        'It refuses the login: make "ssh {host}" work, with the user and the key in'
        " ~/.ssh/config"
    ),
    r"sudo: (?!unable to resolve)|sudoers|may not run sudo|not allowed to execute": (
        "Log in there as root, or as a user who may run any command with sudo"
    ),
}
"""What to do about a machine that responds, by a pattern for what ssh has printed."""

_SILENCE: Final = re.compile(
    "No route|timed out|unreachable|is down|not responding|Could not resolve"
    "|Connection (refused|reset|closed)|closed by remote host|Broken pipe"
)
"""Matches what ssh prints about a machine that does not respond."""


def agent_program() -> str:
    """Return the text of the agent, with the one module of kvdb that it imports."""
    module = (files("kvdb.core.wal") / "aside.py").read_text("utf-8")
    inlined = f"aside = type(sys)('aside'); exec({module!r}, vars(aside))"
    text = (files(__package__) / "agent.py").read_text("utf-8")
    return text.replace("from kvdb.core.wal import aside", inlined)


class NoContact(DeployError):
    """A machine does not respond to ssh, so it may be lost."""


class Refusal(DeployError):
    """The agent has responded that a request failed."""


class Remote(Protocol):
    """The agent on a machine."""

    def call(self, call: str, **arguments: object) -> Any:
        """
        Call a method of `Agent`, and return its result.

        @raise Refusal: the method has failed.
        @raise DeployError: the machine cannot be reached.
        """


class Connection:
    """
    The `Remote` on `host`, which the first call reaches with the system's `ssh`.

    @param password: returns the password for sudo.  It is told how many passwords this
        machine has refused, and raises `DeployError` if it has none.
    @param report: called with a sentence if the agent must wait.
    @param program: the text of the agent, if it is not that of the module `agent`.
    """

    def __init__(
        self,
        host: str,
        password: Callable[[str, int], str],
        report: Callable[[str], None],
        program: str | None = None,
    ) -> None:
        self._host = host
        self._password = password
        self._report = report
        self._program = program or agent_program()
        self._process: subprocess.Popen[bytes] | None = None
        self._printed: deque[str] = deque(maxlen=MAX_QUOTED_LINES)

    def call(self, call: str, **arguments: object) -> Any:
        if self._process is None:
            self._open()
        self._send(json.dumps({"call": call, **arguments}))
        for data in self._output():
            line = data.decode(errors="replace").strip()
            if not line.startswith(RESPONSE_MARK):
                self._printed.extend(filter(None, [line]))
                continue
            try:
                response = json.loads(line.removeprefix(RESPONSE_MARK))
            except ValueError:
                break  # the session ended within the line
            if "error" in response:
                raise Refusal(f"{self._host}: {response['error']}")
            if "result" in response:
                return response["result"]
            self._report(f"{self._host}: {response['note']}")
        raise self._ended()

    def close(self) -> None:
        """End the session.  The agent still finishes a request that it has begun."""
        if self._process is not None:
            with suppress(OSError):
                cast(IO[bytes], self._process.stdin).close()
            self._process.terminate()
            self._process.wait()
            self._output().close()

    def _open(self) -> None:
        limits = ("ConnectTimeout", "ServerAliveInterval")
        flags = [w for one in limits for w in ("-o", f"{one}={SSH_PATIENCE_SECONDS}")]
        try:
            self._process = subprocess.Popen(
                ["ssh", "-T", *flags, self._host, _COMMAND],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            )
        except FileNotFoundError:
            raise DeployError("ssh is not installed on this machine") from None
        # Nothing else is sent before the loader runs, or sudo would read it as a
        # password.  Its prompt ends with no newline, so single bytes are read.
        greeting, refused = bytearray(), 0
        while not greeting.endswith(_READY.encode()):
            byte = self._output().read(1)
            if not byte or len(greeting) >= MAX_GREETING_BYTES:
                self._printed.extend(greeting.decode(errors="replace").splitlines())
                raise self._ended()
            greeting += byte
            if greeting.endswith(_PROMPT.encode()):
                self._send(self._password(self._host, refused))
                greeting, refused = bytearray(), refused + 1
        self._send(json.dumps(self._program))

    def _output(self) -> IO[bytes]:
        assert self._process is not None
        return cast(IO[bytes], self._process.stdout)

    def _send(self, line: str) -> None:
        assert self._process is not None and self._process.stdin is not None
        with suppress(BrokenPipeError):  # the output then says why the session ended
            self._process.stdin.write(f"{line}\n".encode())
            self._process.stdin.flush()

    def _ended(self) -> DeployError:
        why = " ".join(self._printed).strip() or "the connection was closed"
        text = f"{self._host} cannot be reached as root over ssh: {why}"
        for pattern, advice in _ADVICE.items():
            if re.search(pattern, why):
                remedy = advice.format(host=self._host)
                return DeployError(f"{text.rstrip('.')}. {remedy}")
        return NoContact(text) if _SILENCE.search(why) else DeployError(text)
