"""The guides for daily use, typed against real members."""

import pytest

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell, Step
from tests.support.processes import PATIENCE

pytestmark = pytest.mark.slow


@pytest.fixture
def administrator(shell: Shell) -> Shell:
    """
    A shell with the profile of a running cluster from `kvdbctl init`.

    That cluster takes the pages' address db1:12380.  Their 127.0.0.1:12380 stays free.
    """
    clients, peers = shell.here("127.0.0.1:22380"), shell.here("127.0.0.1:22379")
    ports = f"--port {clients.split(':')[1]} --peer-port {peers.split(':')[1]}"
    (shell.directory / ".curlrc").write_text("silent\nshow-error\n")
    local = ("127.0.0.1:12380", "127.0.0.1:12379")
    shell.replaced = {one: shell.here(one) for one in local} | {"db1:12380": clients}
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
    return shell


def test_the_http_guide(administrator: Shell) -> None:
    # The guide uses a member without authentication, until it shows how to log in.
    url = "http://127.0.0.1:12380"
    port = administrator.here(url).rpartition(":")[2]
    start = f"twistd kvdb --id 1 --cluster http://127.0.0.1:12379 --port {port}"
    wait = f"kvdbctl --profile /dev/null --endpoints {url} health --wait {PATIENCE}"
    administrator.type([Step(start), Step(wait, ["..."])])
    type_page(administrator, "docs/guides/http.md")


@pytest.mark.parametrize("guide", ["kvdbctl", "restore"])
def test_the_guide_can_be_typed(administrator: Shell, guide: str) -> None:
    type_page(administrator, f"docs/guides/{guide}.md")
