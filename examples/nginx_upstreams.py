#!/usr/bin/env python3
r"""
Write an upstream block for nginx from the registrations on standard input:

    kvdbctl watch /skydns/consul/service/web/ --exec \
        'nginx_upstreams.py web /etc/nginx/conf.d/upstream-web.conf && nginx -s reload'

Each registration has the form {"host": "192.0.2.1", "port": 8080}.  The file is
replaced atomically, and only if nginx accepts it.  nginx-upstreams.service runs this.
"""

import ipaddress
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

# nginx refuses an upstream without a server.  With this one, it responds with 502.
NO_SERVER = "127.0.0.1:1 down"


def address_of(value: str) -> str:
    """Return a registration's HOST:PORT, or raise ValueError if it is invalid."""
    # Whoever may register chooses this text, so only parsed numbers reach the file.
    # Host names are refused too: one that does not resolve would fail every reload.
    match json.loads(value):
        case {"host": str(host), "port": port} if (
            type(port) is int and 0 < port < 65536
        ):
            # The zone of an IPv6 address, after a "%", can be any text.
            address = ipaddress.ip_address(ipaddress.ip_address(host).packed)
            shown = f"[{address}]" if address.version == 6 else address
            return f"{shown}:{port}"
    raise ValueError


def render(name: str, registrations: dict[str, str]) -> str:
    """Return the upstream block.  One bad registration does not hold up the others."""
    servers = set()
    for key, value in registrations.items():
        try:
            servers.add(address_of(value))
        except (ValueError, RecursionError):
            print(
                f"{key!a} is left out: it needs an IP address and a port",
                file=sys.stderr,
            )
    lines = "".join(f"    server {one};\n" for one in sorted(servers) or [NO_SERVER])
    return f"upstream {name} {{\n{lines}}}\n"


def install(path: Path, text: str) -> None:
    """Check `text`, and replace the file at `path` by it."""
    # A rename is atomic only within one file system.
    with tempfile.TemporaryDirectory(prefix=".", dir=path.parent) as directory:
        new, check = Path(directory, "new"), Path(directory, "check")
        with new.open("w") as file:
            print(text, end="", file=file, flush=True)
            os.fsync(file.fileno())
        check.write_text("pid pid; events {} http { access_log off; include new; }")
        options = ["-t", "-q", "-e", "stderr", "-p", directory, "-c", check.name]
        if subprocess.call(["nginx", *options]):
            sys.exit(f"{path} stays as it is")
        new.replace(path)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        install(Path(sys.argv[2]).absolute(), render(sys.argv[1], json.load(sys.stdin)))
    except OSError as error:
        sys.exit(str(error))
