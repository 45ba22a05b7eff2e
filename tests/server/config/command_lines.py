"""Turns a member's command line into its settings."""

from __future__ import annotations

from kvdb.server.config.options import Options
from kvdb.server.config.settings import Settings

THREE = "http://127.0.0.1:1,http://127.0.0.1:2,http://127.0.0.1:3"


def settings(*words: str) -> Settings:
    """The settings for a command line."""
    options = Options()
    options.parseOptions(list(words))
    return options.settings()
