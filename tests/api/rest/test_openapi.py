"""
The OpenAPI description agrees with the table of endpoints and with the handlers.
tests/end_to_end/test_schemathesis.py tests a real member against it.
"""

import json
import re
import subprocess
import sys
from urllib.parse import quote

import pytest
from attrs import evolve, fields_dict

from kvdb.api.http.checks import check_query
from kvdb.api.rest import over_twisted
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.endpoints import ENDPOINTS, openapi_document
from kvdb.api.rest.openapi.operations import DESCRIPTIONS, MERGED_ROWS
from kvdb.api.rest.openapi.schemas import SCHEMAS
from kvdb.core.access.rights import Right
from kvdb.core.database import BackupStatus, MemberStatus, NodeStatus
from tests.api.rest.addresses import address
from tests.support import ROOT
from tests.support.local_database import Server

each_row = pytest.mark.parametrize(
    "row", ENDPOINTS, ids=lambda row: f"{row.method} {row.path}"
)


def described(row, place):
    """The names of the row's parameters in the path, the query or the headers."""
    key = row.method, row.path
    parameters = DESCRIPTIONS[MERGED_ROWS.get(key, key)].parameters
    return {one["name"] for one in parameters if one["in"] == place}


def test_every_row_has_one_description():
    rows = [(row.method, row.path) for row in ENDPOINTS]
    assert sorted([*DESCRIPTIONS, *MERGED_ROWS]) == sorted(rows), (
        "describe each endpoint in kvdb/api/rest/openapi/operations.py"
    )
    paths = openapi_document()["paths"].values()
    names = {one["operationId"] for methods in paths for one in methods.values()}
    assert len(names) == len(DESCRIPTIONS)


class RecordedQuery(dict):
    """An empty query that records the names of the parameters that are looked up."""

    def __init__(self):
        self.names = set()

    def __bool__(self):
        return True  # handlers skip an empty query

    def get(self, name, default=None):
        self.names.add(name.decode())
        return default

    def __contains__(self, name):
        return self.get(name, False)


@each_row
def test_the_query_parameters_are_those_of_the_handler(row, monkeypatch):
    # A handler accepts the names that it passes to `check_query`.  The health checks
    # ignore unknown parameters instead, so the names that they look up count too.
    query, convert = RecordedQuery(), over_twisted.api_request
    for name, module in list(sys.modules.items()):
        if name.startswith("kvdb.") and vars(module).get("check_query") is check_query:
            monkeypatch.setattr(
                module, "check_query", lambda _, known: query.names.update(known)
            )
    monkeypatch.setattr(
        over_twisted, "api_request", lambda raw: evolve(convert(raw), args=query)
    )
    for module in ("dispatch", "context"):
        monkeypatch.setattr(
            f"kvdb.api.rest.{module}.asks_for_stale_data", lambda _: False
        )
    method = "HEAD" if row.method == "GET" else row.method  # a stream does not end
    Server(RestSettings(has_fast_path=False)).ask(method, address(row))
    assert query.names == described(row, "query")


@each_row
def test_conditions_are_described_where_they_are_supported(row):
    if (row.method, row.path) not in MERGED_ROWS:
        headers = {name.lower() for name in described(row, "header")}
        others = {"last-event-id", "x-kvdb-routine", "x-kvdb-confirm-ms"}
        assert headers - others <= set(row.heeds)
        assert set(row.heeds) - {"idempotency-key"} <= headers


@pytest.mark.parametrize(
    ("name", "kind"),
    [("Status", NodeStatus), ("Member", MemberStatus), ("BackupStatus", BackupStatus)],
)
def test_the_status_has_the_described_fields(name, kind):
    # The server adds the pools, since the node knows only some of them.
    added = {"pools", "fingerprint", "warning_names"} if kind is NodeStatus else set()
    assert set(SCHEMAS[name]["properties"]) == set(fields_dict(kind)) | added


def test_the_document_is_served_and_its_references_resolve():
    reply = Server().ask("GET", "/_/openapi.json")
    served = json.loads(reply.body)
    assert (reply.status, served) == (200, openapi_document())
    references = re.findall(r'"#/components/(\w+)/(\w+)"', reply.body.decode())
    assert set(references) == {
        (kind, name)
        for kind in ("schemas", "responses")
        for name in served["components"][kind]
    }


def test_security_follows_from_the_permission():
    paths = openapi_document()["paths"]
    for row in ENDPOINTS:
        if row.path in paths:
            operation = paths[row.path][row.method.lower()]
            is_guarded = row.right is not Right.NOTHING
            assert ("security" in operation) == is_guarded
            assert ("401" in operation["responses"]) == is_guarded


@pytest.mark.parametrize(
    "key", ["/a/b", "a/b", "/", "//a/", "/a/../b", "/_/status", "3", "a%2Fb", "/é ?#+%"]
)
def test_a_key_may_be_encoded_as_generated_clients_do(key):
    server, path = Server(), "/_/key/" + quote(key, safe="")
    assert server.ask("PUT", path, b"v").status == 204
    listed = json.loads(server.ask("GET", "/_/kv").body)["keys"]
    assert [one["key"] for one in listed] == [key]
    assert server.ask("GET", path).body == b"v"
    assert server.ask("DELETE", path).status == 204


@pytest.mark.slow
def test_the_server_does_not_load_the_description():
    program = "import sys, kvdb.api.rest.server; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert [name for name in loaded if "openapi" in name] == []


def test_a_step_of_a_transaction_is_one_object_with_all_fields():
    step = SCHEMAS["Operation"]
    assert "oneOf" not in step
    assert {"put", "value", "delete", "delete_prefix", "get"} <= step[
        "properties"
    ].keys()


def test_a_backup_has_a_media_type_that_generators_know():
    success = DESCRIPTIONS["GET", "/_/snapshot"].responses[200]
    assert "application/octet-stream" in success["content"]


def test_every_header_of_kvdb_in_the_reference_is_described():
    page = (ROOT / "docs/reference/http-api.md").read_text()
    document = json.dumps(openapi_document())
    headers = set(re.findall(r"X-Kvdb-[\w-]+", page))
    assert "X-Kvdb-Routine" in headers
    assert {name for name in headers if f'"{name}"' not in document} == set()
