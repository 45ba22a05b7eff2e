"""
Writes to transports that are not plain TCP; `tests/api/http/test_port.py` has those.
"""

from __future__ import annotations

from twisted.internet.testing import StringTransport

from kvdb.common.immediate_write import write


def test_other_transports_are_written_to() -> None:
    transport = StringTransport()
    write(transport, b"one")
    write(transport, b"")
    write(transport, b"two")
    assert transport.value() == b"onetwo"
