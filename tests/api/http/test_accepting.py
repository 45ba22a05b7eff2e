"""Connections that wait to be accepted."""

import socket
from contextlib import ExitStack

import pytest
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactor

from kvdb.api.http import accepting
from kvdb.api.http.accepting import ACCEPTS_PER_TURN, OVERLOADED_ACCEPTS_PER_TURN
from kvdb.api.http.port import ImmediateWritePort


@pytest.fixture
def listening():
    """A port, the addresses that it has accepted, and a function that connects."""
    accepted, factory = [], Factory()
    factory.buildProtocol = accepted.append  # None closes the connection
    port = ImmediateWritePort(0, factory, 512, "127.0.0.1", MemoryReactor())
    port.startListening()
    with port.socket, ExitStack() as clients:

        def connect():
            client = socket.create_connection(port.socket.getsockname())
            client.send(b"PUT")
            return clients.enter_context(client)

        yield port, accepted, connect


@pytest.mark.parametrize(
    ("must_accept_slowly", "most"),
    [(False, ACCEPTS_PER_TURN), (True, OVERLOADED_ACCEPTS_PER_TURN)],
)
def test_a_turn_accepts_no_more_however_many_come(listening, must_accept_slowly, most):
    port, accepted, connect = listening
    port.slow_down_while(lambda: must_accept_slowly)
    for _ in range(4 * most):
        connect()
    for turns in (1, 2, 3):
        port.doRead()
        assert len(accepted) == turns * most


def test_only_clients_that_left_while_they_waited_are_skipped(listening, monkeypatch):
    monkeypatch.setattr(accepting, "DISCARDS_PER_TURN", 6)
    port, accepted, connect = listening
    port.slow_down_while(lambda: True)
    for _ in range(OVERLOADED_ACCEPTS_PER_TURN + 10):
        connect().close()
    patient = connect()
    for _ in range(2):
        port.doRead()
        assert len(accepted) == OVERLOADED_ACCEPTS_PER_TURN
    accepted.clear()
    port.doRead()
    assert [one.port for one in accepted] == [patient.getsockname()[1]]
    connect().close()
    port.doRead()
    assert len(accepted) == 2
