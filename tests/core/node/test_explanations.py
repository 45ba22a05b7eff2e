"""What a node says when it stops."""

import pytest
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from kvdb.core.node.explanations import log_fatal_error


@pytest.mark.logs_errors
def test_a_vanished_file_gets_a_remedy_and_no_traceback():
    with capturedLogs() as events:
        why = log_fatal_error(Failure(FileNotFoundError("reserve")), "/data/log")
    assert "If /data/log was moved" in why
    assert ["log_failure" in event for event in events] == [False]
