"""Scripts for `kvdbctl shell`, as people write and save them."""

import io
import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvdb.tools.cli import shell_syntax
from kvdb.tools.cli.shell_syntax import (
    InvalidCommand,
    UnreadableScript,
    read_command,
    script_reader,
)


def commands_in(data):
    read_line = script_reader(io.BufferedReader(io.BytesIO(data)))
    return [words for words in iter(lambda: read_command(read_line), None) if words]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends(encoding, end):
    text = '\ufeff# that\'s it \\\nput /a \\\n  "café"  # it\'s "a\n\n\ufeffget /a'
    data = text.replace("\n", end).encode(encoding)
    assert commands_in(data) == [["put", "/a", "café"], ["get", "/a"]]


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (b"#ff0000", "#ff0000"),
        (b"#", "#"),
        (b"a#b", "a#b"),
        (b"'a # b'", "a # b"),
        (b"a\\\\", "a\\"),
        (b"'a\\'", "a\\"),
        (b'"a\\\nb"', "ab"),
        (b"a\\\n#b", "a#b"),
        (b"\xff", "\udcff"),
        ("'\u201ca\u201d'".encode(), "\u201ca\u201d"),
        ("it\u2019s".encode(), "it\u2019s"),
    ],
)
def test_values_are_kept(written, value):
    assert commands_in(b"put /a %s\n" % written) == [["put", "/a", value]]


@given(st.lists(st.text("a #'\"\\\t\u201c"), min_size=1))
def test_quoted_words_are_read_back(words):
    assert commands_in(shlex.join(words).encode()) == [words]


@pytest.mark.parametrize(
    ("data", "error", "text"),
    [
        (b"put /a \\\n", InvalidCommand, "ends with a backslash"),
        (b"put /a 'x\n", InvalidCommand, "a quote is missing"),
        ("put /a \u201cx\u201d".encode(), InvalidCommand, "typographic quote"),
        (b"get /a\0", UnreadableScript, "save it as UTF-8"),
        ("get /a".encode("utf-16")[:-1], UnreadableScript, "not valid UTF-16"),
        (b"x" * 101, UnreadableScript, "more than 100 characters"),
        (b"x\\\n" * 101, UnreadableScript, "more than 100 characters"),
    ],
)
def test_refusals(data, error, text, monkeypatch):
    monkeypatch.setattr(shell_syntax, "MAX_COMMAND_CHARACTERS", 100)
    with pytest.raises(error, match=text):
        commands_in(data)
