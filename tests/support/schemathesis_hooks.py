"""
Hooks that tests/end_to_end/test_schemathesis.py loads into schemathesis, for the
requests that cannot be sent as they are generated, and for the rules of the API that a
schema cannot express.
"""

import os
import re
from itertools import count
from urllib.parse import unquote_to_bytes

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData, ServerError
from schemathesis.openapi.checks import RejectedPositiveData

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.transports.gateway import PATHS
from kvdb.api.rest.parsing import is_reserved

PEER_URLS = os.environ["TEST_PEER_URLS"].split()
"""Ports that the test holds on the loopback interface."""

KEY_NUMBERS = count()

WAITING_CALLS = {
    path
    for path, method in PATHS.items()
    if method.server_streaming or path in ("lock/lock", "election/campaign")
}
"""etcd's methods that may wait for another client, or whose response is not one JSON
object.  tests/api/etcd has their tests."""

RULES_BEYOND_SCHEMAS = re.compile(
    "cannot be combined|count_only excludes|require a delimiter"  # between parameters
    "|is in the future|no other voter"  # about the cluster's state
    "|in the query is ambiguous"  # a space in the prefix of a DELETE, sent as "+"
    "|revision must be a number from 1 to 4503599627370496"  # with "advance"
)
"""The errors with which a request that matches the schemas may be refused."""


def with_own_urls(value):
    """
    Replace every URL in a body with one of the test's.  The member connects
    to a member that is added, so it must never get a generated address.
    """
    if isinstance(value, dict):
        return {name: with_own_urls(one) for name, one in value.items()}
    if isinstance(value, list):
        return [with_own_urls(one) for one in value]
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    if isinstance(text, str) and re.match(r"\s*https?://", text, re.IGNORECASE):
        return PEER_URLS[sum(map(ord, text)) % len(PEER_URLS)]
    return value


def use_a_new_idempotency_key(case):
    """
    Replace a valid idempotency key with an unused one.  The generator repeats a few
    keys, and a request that reuses one is refused, so no member would ever be added.
    """
    if re.fullmatch(r"[0-9A-Za-z]{1,20}", str(case.headers.get("Idempotency-Key", ""))):
        case.headers["Idempotency-Key"] = f"unused{next(KEY_NUMBERS)}"


@schemathesis.hook
def before_call(context, case, kwargs):
    # An assignment makes schemathesis decide anew whether the request is valid.
    if (body := with_own_urls(case.body)) != case.body:
        case.body = body
    if (case.method.upper(), case.path) == ("POST", "/_/members"):
        use_a_new_idempotency_key(case)
    kwargs["allow_redirects"] = False
    call = case.path_parameters.get("call")
    if isinstance(call, str) and call.replace("%2F", "/") in WAITING_CALLS:
        case.path_parameters["call"] = "maintenance/status"


@schemathesis.hook
def after_call(context, case, response):
    with open("responses.txt", "a") as file:
        print(case.method, case.path, response.status_code, file=file)


def values_in(body):
    """Yield the strings, numbers, booleans and nulls of a JSON body."""
    if isinstance(body, dict | list):
        for one in body.values() if isinstance(body, dict) else body:
            yield from values_in(one)
    else:
        yield body


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Return false for a failure that is the intended behavior."""
    name = str(case.path_parameters.get("name"))
    if is_reserved(b"/" + unquote_to_bytes(name)):
        return False  # the request has reached another operation than `/{name}`
    if isinstance(failure, AcceptedNegativeData):
        # In a transaction, null for a key or a value means that the field is absent.
        return not (case.path == "/_/txn" and None in values_in(case.body))
    if not isinstance(failure, RejectedPositiveData | ServerError):
        return True
    if case.path == "/v3/{call}":
        # etcd's messages have no schemas here.  etcd reports some invalid requests with
        # the status UNKNOWN, and kvdb does the same.  `Downgrade` is not implemented.
        intended = Code.UNKNOWN, Code.UNIMPLEMENTED
        return (
            response.status_code >= 500 and response.json().get("code") not in intended
        )
    if case.method == "DELETE" and name.isdigit() and response.status_code == 400:
        return False  # the request is `DELETE /ID`, which has no conditions and no id 0
    conditions = case.headers.get("If-Match"), case.headers.get("If-None-Match")
    if "0" in conditions and response.status_code == 400:
        return False  # schemathesis takes "0" for valid, against the headers' patterns
    # JSON Schema counts 30.0 as an integer, but the description rules it out in words.
    has_fraction = any(isinstance(one, float) for one in values_in(case.body))
    if has_fraction and response.status_code == 400:
        return False
    return not RULES_BEYOND_SCHEMAS.search(response.text)
