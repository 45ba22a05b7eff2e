"""A signal ends a command that waits for a busy storage."""

from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError

from kvdb.core.backup.storage.interface import BusyStorage
from kvdb.tools.cli.keys.reading_progress import reading_patience
from kvdb.tools.cli.runtime.reactor_run import Input


def test_a_signal_ends_the_wait():
    session = Mock(input=Mock(Input, is_interrupted=True))
    with pytest.raises(CancelledError):
        reading_patience(session).repeat(Mock(side_effect=[BusyStorage("later"), b""]))
