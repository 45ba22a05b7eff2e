"""
A real member behaves as its OpenAPI description says.

schemathesis generates valid and invalid requests for every operation.  It reads a
watch up to its first event.  Hooks (tests/support/schemathesis_hooks.py) give added
members the ports of the test.  Such members never start, so they stay learners, and the
only voter cannot be removed.  Generated requests seldom find existing keys and leases,
so a fixed sequence of requests checks the responses that have data.

The variables SEED and EXAMPLES select another or a longer search.
"""

import json
import os
import re
import socket
import subprocess
import sys
import urllib.request
from contextlib import ExitStack

import pytest

from kvdb.api.rest.openapi.document import template_of
from kvdb.api.rest.openapi.operations import DESCRIPTIONS, MERGED_ROWS
from kvdb.api.rest.routes import endpoint_of
from tests.releases.surface import REQUESTS
from tests.support import ROOT
from tests.support.processes import PATIENCE, ask, local_cluster

pytestmark = pytest.mark.slow

SEED = os.environ.get("SEED", "1")
EXAMPLES = os.environ.get("EXAMPLES", "10")

CONFIGURATION = """
max-stream-events = 1

[phases.coverage]
# A PUT or DELETE at a reserved path gets 409, which says how to reach such a key.
unexpected-methods = ["GET", "POST", "PATCH", "OPTIONS"]

[checks.positive_data_acceptance]
expected-statuses = ["2xx", "3xx", 404, 409, 410, 412, 422]

[checks.negative_data_rejection]
# A missing key or a compacted revision is found before a condition is parsed.
expected-statuses = [400, 404, 405, 409, 410, 412, 414]

# Added members never start, so their promotion is rightly refused as temporary.
[[operations]]
include-path = "/_/members/{id}/promote"
checks.not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx", 503]
checks.positive_data_acceptance.expected-statuses = [404, 409, 422, 503]
"""


@pytest.fixture
def member(tmp_path):
    with local_cluster(tmp_path, 1, "--request-timeout", "60") as cluster:
        yield cluster.nodes[1]
        assert "Traceback" not in cluster.nodes[1].log


@pytest.fixture
def peer_urls():
    """URLs of ports that are bound but do not listen, and so refuse connections."""
    with ExitStack() as stack:
        held = [stack.enter_context(socket.socket()) for _ in range(32)]
        for one in held:
            one.bind(("127.0.0.1", 0))
        yield [f"http://127.0.0.1:{one.getsockname()[1]}" for one in held]


def strict_description(member):
    """
    The served description, changed so that a field that it lacks fails the test.  The
    served one lets responses have more fields, for the sake of later releases.
    """
    description = ask("GET", member.url + "/_/openapi.json").json()
    for name, schema in description["components"]["schemas"].items():
        # The handlers of these requests ignore unknown fields.
        is_lenient = name in ("MemberAddress", "PeerUrl", "LeaderChoice")
        if "properties" in schema and not is_lenient:
            schema.setdefault("additionalProperties", False)
    return description


def with_whole_events(description):
    """
    Change a description for schemathesis, which applies the schema of a stream to each
    whole event.  Generators of clients apply it to the event's data.
    """
    response = description["paths"]["/_/watch"]["get"]["responses"]["200"]
    stream = response["content"]["text/event-stream"]
    data = {"contentMediaType": "application/json", "contentSchema": stream["schema"]}
    stream["schema"] = {
        "type": "object",
        "required": ["event", "data"],
        "properties": {"data": {"type": "string", **data}},
    }
    return description


def test_generated_requests(member, peer_urls, tmp_path):
    pytest.importorskip("schemathesis")
    description = with_whole_events(strict_description(member))
    (tmp_path / "openapi.json").write_text(json.dumps(description))
    (tmp_path / "schemathesis.toml").write_text(CONFIGURATION)
    options = f"""
        --url {member.url} --seed {SEED} --max-examples {EXAMPLES} --checks all
        --phases coverage,fuzzing --generation-database none --no-shrink --no-color
        --request-timeout {PATIENCE} --suppress-health-check all
    """
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "schemathesis.cli",
            "run",
            "openapi.json",
            *options.split(),
        ],
        cwd=tmp_path,
        env=os.environ
        | {
            "PYTHONPATH": str(ROOT),
            "SCHEMATHESIS_HOOKS": "tests.support.schemathesis_hooks",
            "TEST_PEER_URLS": " ".join(peer_urls),
            "NO_PROXY": "*",
        },
        capture_output=True,
        text=True,
        check=False,
    )
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert f"Tested: {len(DESCRIPTIONS)}\n" in done.stdout
    assert member.status()["role"] == "leader"
    # Requests that were all refused would show nothing about streams and membership.
    assert set((tmp_path / "responses.txt").read_text().splitlines()) >= {
        "GET /_/watch 200",
        "GET /_/snapshot 200",
        "POST /_/members 201",
        "PUT /_/members/{id} 200",
    }


def test_responses_with_data(member, peer_urls):
    validator = pytest.importorskip("openapi_spec_validator")
    jsonschema = pytest.importorskip("jsonschema")
    description = strict_description(member)
    validator.validate(description)

    def check(value, schema):
        whole = schema | {"components": description["components"]}
        jsonschema.Draft202012Validator(whole).validate(value)

    def described_response(method, target, status):
        row = endpoint_of(method.encode(), target.partition("?")[0].encode())
        key = MERGED_ROWS.get((row.method, row.path), (row.method, row.path))
        methods = description["paths"][template_of(key[1], DESCRIPTIONS[key])]
        found = methods[method.lower()]["responses"][str(status)]
        name = found.get("$ref", "").rpartition("/")[2]
        return description["components"]["responses"].get(name, found)

    lease = "1"
    for line, body in REQUESTS:
        method, target = line.replace("ID", lease).split()
        if "watch" in target:
            stream = described_response(method, target, 200)["content"]
            for data in data_up_to_a_deletion(member.url + target):
                check(data, stream["text/event-stream"]["schema"])
            continue
        data = json.dumps(body) if isinstance(body, dict) else body
        if isinstance(data, str):
            for port, url in enumerate(peer_urls[:2], 1):
                data = re.sub(rf"http://127\.0\.0\.1:{port}\b", url, data)
            data = data.encode()
        answer = ask(method, member.url + target, data)
        if line == "GET /_/ui":  # urllib has followed the redirect
            target += "/"
        expected = described_response(method, target, answer.status)
        kind = answer.headers.get("Content-Type", "")
        if "json" in kind:
            check(answer.json(), expected["content"][kind.partition(";")[0]]["schema"])
        if line == "POST /_/leases":
            lease = answer.json()["id"]


def data_up_to_a_deletion(url):
    with urllib.request.urlopen(url, timeout=PATIENCE) as stream:
        is_last = False
        for line in stream:
            is_last = is_last or line == b"event: delete\n"
            if line.startswith(b"data: "):
                yield json.loads(line.removeprefix(b"data: "))
                if is_last:
                    return
