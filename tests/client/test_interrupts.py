"""A signal handler may raise an exception at any line of a blocking call."""

import gc
import sys
from itertools import count

import pytest

from kvdb.client import sync
from tests.client.network.web_server import serving
from tests.support.processes import PATIENCE

PATIENT = {"timeout": PATIENCE, "attempt_timeout": PATIENCE}


def raising_at(line, error):
    """A trace function that raises `error` at the client's `line`-th line."""
    lines, raised = count(), []

    def trace(frame, event, _):
        # Python ignores an exception in a finalizer, whoever raises it.
        code = frame.f_code
        if "kvdb/client/" not in code.co_filename or code.co_name == "__del__":
            return None
        if event == "line" and next(lines) == line:
            raised.append(True)
            raise error
        return trace

    return trace, raised


@pytest.mark.slow
@pytest.mark.parametrize("error", [TimeoutError, KeyboardInterrupt])
@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.filterwarnings(
    "ignore::ResourceWarning", "ignore:coroutine.*never awaited"
)
def test_the_exception_reaches_the_caller_and_costs_no_slot(error, is_connected):
    with serving() as server, sync.Client(server.url, **PATIENT) as client:
        calls, before = client._idle._calls, sys.gettrace()
        for line in count():
            client.get("/k")
            if not is_connected:
                calls.transport.connections.close()
            trace, raised = raising_at(line, error)
            sys.settrace(trace)
            try:
                client.get("/k")
            except error:
                continue
            finally:
                sys.settrace(before)
            assert not raised, f"swallowed at line {line}"
            break
        gc.collect()
        assert line > 100
        assert not calls._slots._taken
