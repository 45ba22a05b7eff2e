"""The guides for daily use, typed against a cluster from `kvdbctl init`."""

import pytest

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell, Step
from tests.support.processes import PATIENCE


@pytest.mark.slow
@pytest.mark.parametrize("guide", ["http", "kvdbctl", "undo", "export-and-import"])
def test_the_guide_can_be_typed(shell: Shell, guide: str) -> None:
    clients, peers = shell.here("127.0.0.1:12380"), shell.here("127.0.0.1:12379")
    ports = f"--port {clients.split(':')[1]} --peer-port {peers.split(':')[1]}"
    (shell.directory / ".curlrc").write_text("silent\nshow-error\n")
    shell.replaced = {"db1:12380": clients}
    shell.environment = {"CURL_HOME": str(shell.directory)}
    shell.type([Step(f"kvdbctl init 127.0.0.1 {ports}", ["..."])])
    shell.environment |= {
        "KVDB_PROFILE": "kvdb-cluster/admin",
        "KVDB_TIMEOUT": str(PATIENCE),
    }
    shell.type(
        [
            Step("(cd kvdb-cluster/kvdb-127.0.0.1 && twistd kvdb --config kvdb.toml)"),
            Step(f"kvdbctl health --wait {PATIENCE}", ["..."]),
        ]
    )
    type_page(shell, f"docs/guides/{guide}.md")
