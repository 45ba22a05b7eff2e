"""
Decides which value a variable gets if several sources set it.

Rule: names that differ only in case are spellings of one setting, and all get the value
of the last source that has any of them.  Some programs ignore the case of names, and
would otherwise use a value that the operator has overridden.  An inherited variable
counts only if a key sets that very spelling: a shell's `port` is no override of `PORT`.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

_LOGIN_VARIABLES: Final = frozenset(
    {
        "USER",
        "LOGNAME",
        "HOME",
        "PATH",
        "SHELL",
        "PWD",
        "MAIL",
        "LANG",
        "TERM",
        "HOSTNAME",
    }
)
AMBIGUOUS_VARIABLES: Final = frozenset(
    {"USERNAME", "LANGUAGE", "DISPLAY", "EDITOR", "TMPDIR", "TZ"}
)
"""Variables that systems set, but that an operator may also have meant as overrides."""

_PROXY_VARIABLES: Final = frozenset(
    {"HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "ALL_PROXY", "NO_PROXY"}
)


def _capitals(name: str) -> str:
    return os.fsdecode(os.fsencode(name).upper())  # of ASCII alone, as for keys


def is_of_kubernetes(name: str, value: str) -> bool:
    """Whether Kubernetes has set an inherited variable, for a Service of that name."""
    return name.endswith("_PORT") and value.startswith(("tcp://", "udp://"))


def is_deliberate(name: str) -> bool:
    """Whether an inherited variable is an override, and not one that systems set."""
    is_proxy = _capitals(name) in _PROXY_VARIABLES
    is_of_login = name in _LOGIN_VARIABLES or name in AMBIGUOUS_VARIABLES
    return not (is_of_login or is_proxy)


def other_spellings(
    variables: Mapping[str, str], winners: Mapping[str, str]
) -> dict[str, str]:
    """
    Map each name in `variables` that `winners` has only in another spelling to that
    spelling.  If there are several, the one in capitals counts.
    """
    by_capitals = {_capitals(name): name for name in sorted(winners, reverse=True)}
    return {
        name: by_capitals[_capitals(name)]
        for name in variables
        if name not in winners and _capitals(name) in by_capitals
    }
