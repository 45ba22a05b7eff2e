"""The header with which a write is refused at once in an outage."""

import pytest

from tests.support.local_database import Server


@pytest.mark.parametrize(
    ("is_outage", "value", "status"),
    [
        (True, "true", 503),
        (True, "false", 204),
        (False, "true", 204),
        (False, "1", 400),
    ],
)
def test_only_an_outage_refuses_the_write(is_outage, value, status):
    server = Server()
    server.database.watches.is_in_outage = is_outage
    assert server.ask("PUT", "/k", b"v", X_Kvdb_Require_Leader=value).status == status
    assert (server.database.store.get(b"/k") is not None) == (status == 204)
