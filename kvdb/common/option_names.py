"""
Adapts a member's advice to the command that started it, such as `kvdb etcd`.

Rules: code writes its messages with the options of `kvdb`, such as `--join`.  They are
renamed where they leave the process: in the log, the reason for an exit, the status for
systemd, the warnings and alarms of `/_/status`, and the hints of HTTP errors.  Messages
between members are not renamed, since the receiver may run under another command.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

OptionNames = Mapping[str, str]
"""What the user calls each option of `kvdb`, by its name without the dashes.  The entry
for `ADD_MEMBER` replaces that command where a peer URL follows it."""

USUAL_NAMES: Final[OptionNames] = MappingProxyType({})
"""The option names of a member that `kvdb` itself has started: nothing is renamed."""

ADD_MEMBER: Final = "kvdbctl member add"
"""The command that adds a member, and prints the options with which to start it."""

_ADVICE: Final = re.compile(
    rf"({ADD_MEMBER})(?= '?https?://)"
    r"|\b(?:kvdb|etcd)ctl .*?(?:[.,:;] |[)`\"\n]|$)"
    r"|(?<![^\s(=])--([a-z][\w-]*)"
)


def with_option_names(text: str, names: OptionNames) -> str:
    """
    Replace each `--option` in a message with its entry in `names`, if it has one.

    An option stays as it is directly after a quotation mark, where it is a user's text,
    and in a command of kvdbctl or etcdctl, which lasts until the end of its clause.
    """
    if not names:
        return text
    return _ADVICE.sub(lambda found: names.get(found[1] or found[2], found[0]), text)
