"""A cluster's directories, as `kvdbctl init` writes them."""

from datetime import UTC, datetime

import pytest

from kvdb.tools.deploy.administrator import create_cluster, new_machine
from kvdb.tools.deploy.record import Record
from kvdb.tools.deploy.templates import with_new_token

HOSTS = ["10.0.0.1", "fd00::2", "db3.example.org"]


@pytest.fixture(autouse=True)
def cheap_secrets(cheap_secrets):
    """Every new cluster hashes the password of its administrator."""


@pytest.fixture
def record():
    machines = [new_machine(host, 12379) for host in HOSTS]
    record = Record(
        port=12380,
        listen_host="",
        days=365,
        ca_days=3650,
        bin_dir="/opt/kvdb/bin",
        founders=[machine.peer_url for machine in machines],
        clients=[],
        machines=machines,
    )
    return with_new_token(record)


@pytest.fixture
def admin(tmp_path, record):
    return create_cluster(tmp_path / "cluster", record, datetime.now(UTC))
