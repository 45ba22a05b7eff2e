"""
The private attributes of Twisted that kvdb uses are listed, and still exist.

Twisted may change them without notice, so pyproject.toml has an upper bound on it.  The
client's distribution has none.
"""

import ast
import functools
import inspect
import re
from pkgutil import resolve_name

import pytest

from tests.support import ROOT

USES = [
    # For sending at once if nothing is buffered.
    (
        "twisted.internet.tcp.Connection",
        "common/immediate_write.py",
        ["_tempDataBuffer", "_writeDisconnected", "_aborting"],
    ),
    # For freeing the buffers of a closed connection.
    (
        "twisted.internet.tcp.Server",
        "api/http/port.py",
        ["_tempDataBuffer", "_tempDataLen"],
    ),
    # For returning to the fast path, noticing pipelined requests, telling a stream from
    # a whole response, and admitting a body before `100 Continue`.
    (
        "twisted.web.http.HTTPChannel",
        "api/http/connection.py",
        [
            "_buffer",
            "_dataBuffer",
            "_receivedHeaderSize",
            "_requestProducer",
            "_send100Continue",
            "_transferDecoder",
        ],
    ),
    # For noticing the trailers of a chunked body.
    (
        "twisted.web.http._ChunkedTransferDecoder",
        "api/http/connection.py",
        ["_trailerHeaders"],
    ),
    # For refusing a request before its body has arrived.
    (
        "twisted.web.http.HTTPChannel",
        "api/http/bounded_request.py",
        ["_command", "_path", "_version"],
    ),
    # For not responding to a client that has gone.
    ("twisted.web.server.Request", "api/http/bounded_request.py", ["_disconnected"]),
    # For less work around each event and immediate call.
    (
        "twisted.internet.epollreactor.EPollReactor",
        "server/reactor.py",
        [
            "_selectables",
            "_poller",
            "_POLL_IN",
            "_doReadOrWrite",
            "_disconnectSelectable",
            "_pendingTimedCalls",
            "_newTimedCalls",
            "_justStopped",
        ],
    ),
]
"""Each class of Twisted, a file below kvdb/, and the attributes that it uses."""

LISTED = [(owner, name, path) for owner, path, names in USES for name in names]


@functools.cache
def private_names_of(owner):
    """The private methods and attributes that a class and its bases define."""
    names = set()
    for base in resolve_name(owner).__mro__:
        if base.__module__.startswith("twisted."):
            assigned = r"\bself\.(_[a-zA-Z]\w*)(?:: [^=\n]+)? = "
            names |= {*vars(base), *re.findall(assigned, inspect.getsource(base))}
    return {name for name in names if re.match(r"_[a-zA-Z]", name)}


@functools.cache
def names_in(path, owner):
    """The attributes and methods that a file may be using of the class `owner`."""
    names = set()
    for top in ast.parse((ROOT / "kvdb" / path).read_text()).body:
        bases = [ast.unparse(base) for base in getattr(top, "bases", ())]
        is_subclass = any(owner.endswith(f".{base}") for base in bases)
        for node in ast.walk(top):
            if isinstance(node, ast.Attribute):
                if is_subclass or ast.unparse(node.value) != "self":
                    names.add(node.attr)
            elif isinstance(node, ast.FunctionDef) and is_subclass:
                names.add(node.name)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                names.add(node.value)
    return names


@pytest.mark.parametrize(("owner", "name", "path"), LISTED)
def test_a_listed_attribute_exists_and_is_used(owner, name, path):
    assert name in private_names_of(owner)
    assert name in names_in(path, owner)


@pytest.mark.parametrize(("owner", "path"), {(o, p): 0 for o, _, p in LISTED})
def test_a_file_uses_no_other_private_attribute_of_the_class(owner, path):
    listed = {name for _, name, where in LISTED if where == path}
    assert private_names_of(owner) & names_in(path, owner) <= listed


def test_no_private_module_or_name_is_imported():
    assert LISTED
    for path in (ROOT / "kvdb").rglob("*.py"):
        imports = re.findall(
            r"^\s*from (twisted\S*) import (.*)", path.read_text(), re.M
        )
        for module, names in imports:
            assert "._" not in module and not re.search(r"\b_", names), path
