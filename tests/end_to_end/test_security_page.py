"""The commands of docs/reference/security.md work when typed in order."""

from __future__ import annotations

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell
from tests.support.processes import free_ports


def test_the_tutorial_and_the_rotation_of_a_ca(shell: Shell) -> None:
    port, peer_port = free_ports(2)
    shell.replaced = {
        "kvdbctl init": f"kvdbctl init --port {port} --peer-port {peer_port}",
        "127.0.0.1:12380": f"127.0.0.1:{port}",
    }
    type_page(shell, "docs/reference/security.md")
