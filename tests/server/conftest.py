"""Keeps members that stop in this process from acting when pytest exits."""

from types import SimpleNamespace

import pytest


@pytest.fixture(autouse=True)
def exit_handlers(monkeypatch):
    """Collects the handlers that would print a last message and set the exit status."""
    handlers = []
    stand_in = SimpleNamespace(register=handlers.append)
    monkeypatch.setattr("kvdb.server.host.atexit", stand_in)
    return handlers
