"""The guides to monitoring and troubleshooting, on a cluster from `kvdbctl init`."""

from __future__ import annotations

import re

import yaml

from tests.end_to_end.typed_pages import type_page
from tests.support import ROOT
from tests.support.console_docs import Shell, Step, steps_of
from tests.support.processes import free_ports

MONITORING = "docs/guides/monitoring.md"
MACHINE = "kvdb-cluster/kvdb-127.0.0.1"
ADMIN = Step("export KVDB_PROFILE=$PWD/kvdb-cluster/admin")
ANYTHING = ["..."]


def start(options: str = "") -> Step:
    member = f"env -C {MACHINE} kvdb --config kvdb.toml {options}"
    return Step(f"{member} </dev/null &>member.log & echo $! >member.pid")


def test_scraping_and_a_forgotten_password(shell: Shell) -> None:
    port, peer_port = free_ports(2)
    init = f"kvdbctl init 127.0.0.1 --port {port} --peer-port {peer_port}"
    shell.type(
        [
            Step(init, ANYTHING),
            start(),
            ADMIN,
            Step("kvdbctl health --wait 30 && kvdbctl put /a 1", ANYTHING),
        ]
    )

    type_page(shell, MONITORING)
    config = re.search(r"```yaml\n(.*?)```", (ROOT / MONITORING).read_text(), re.S)
    files = yaml.safe_load(config[1])["scrape_configs"][0]["tls_config"]
    curl = "curl -sf --cacert {ca_file} --cert {cert_file} --key {key_file}"
    scrape = f"{curl.format(**files)} https://127.0.0.1:{port}/metrics"
    shell.type(
        [
            Step("cp -r kvdb-cluster/client-prometheus kvdb"),
            Step(scrape, ["...", "kvdb_server_has_leader 1.0", "..."]),
        ]
    )

    read = Step("kvdbctl get /a", ["1"])
    shell.type([ADMIN, Step("echo lost | kvdbctl user passwd root", ANYTHING)])
    reset = steps_of("docs/guides/troubleshooting.md", "A forgotten password")
    password = "kvdb-cluster/admin/password"
    is_private = Step(f"stat -c %a {password}", ["600"])
    for loss in ("true", f": >{password}", f"rm {password}"):
        refused = Step(f"umask 022; {loss}; ! {read.command}", ANYTHING)
        shell.type([ADMIN, refused, *reset, read, is_private])

    [change, *_] = steps_of("docs/guides/access.md", "Change or remove a user")
    for_root = change.command.replace("ann.password", password).replace("ann", "root")
    shell.type([ADMIN, Step(f"umask 022; {for_root}", ANYTHING), read, is_private])

    # `recover` refuses the data directory until the member has exited.
    recover = (
        f"kvdbctl recover --data-dir {MACHINE}/data --without-accounts --yes"
        f" --id 1 --cluster 1=https://127.0.0.1:{peer_port}"
    )
    shell.type(
        [
            ADMIN,
            Step(f"kill $(<member.pid); until {recover}; do sleep 0.1; done", ANYTHING),
            start("--data-dir data-recovered"),
            Step(
                "kvdbctl --profile kvdb-cluster/client-root health --wait 30", ANYTHING
            ),
            *reset,
            Step("! kvdbctl user list 2>&1 | grep prometheus"),
            read,
        ]
    )
