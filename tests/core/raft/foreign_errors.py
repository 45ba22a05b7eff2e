"""
Translation of the errors that the cases of etcd's raft library expect.

The core reports the same errors as that library, in its own words.  Each of the
library's errors is recognized by a keyword and replaced by our text, so a case still
fails if the core reports no error, or a different one.
"""

from __future__ import annotations

import re

OUR_TEXTS = {
    "proposal dropped$": "no leader accepts the proposal now",
    "peer not found$": "the response comes from outside the cluster",
    "local message$": "a member's internal message arrived from the network",
    "^removed all": "the change would leave the cluster without a voter",
    "simple config": "the change of voters in progress must be completed first",
    "without entering": "changing several voters at once takes a joint configuration",
    "already joint$": "only one joint change can be in progress at a time",
    "zero-voter": "a joint change needs existing voters to start from",
    "non-joint": "there is no joint change to complete",
    "due to compaction$": "the entry has been compacted",
    "at index is unavailable$": "the log ends before that entry",
    "temporarily unavailable$": "no snapshot is ready now",
    "due to bootstrap$": "the initial snapshot needs an index above 1",
    "^v1 conf change": "the older form takes exactly one change, without a transition",
    "two node indexes": "name the reporting node and the unreachable one",
}
"""Our text for each error, by a pattern that finds the library's."""

_SENTENCE = re.compile(r"^( *)([a-z][a-z0-9:',> -]+)$", re.MULTILINE)
"""A line of plain words.  Messages, entries and states contain capitals or `=`."""


def in_our_words(expected: str) -> str:
    """The expected output of a case, with the library's errors replaced by ours."""

    def translate(line: re.Match[str]) -> str:
        for pattern, text in OUR_TEXTS.items():
            if re.search(pattern, line[2]):
                return line[1] + text
        return line[0]

    return _SENTENCE.sub(translate, expected)
