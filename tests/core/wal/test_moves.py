"""The moves file."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvdb.core.wal.moves import InvalidMoves, Move, MovesFile, moved_url
from kvdb.tools.offline.files import real_filesystem

MOVES = {2: Move(("http://a:1", "http://b:1"), "http://c:1")}


def test_the_file_is_read_as_written(tmp_path: Path) -> None:
    file = MovesFile(real_filesystem(), str(tmp_path))
    assert file.read() == {}
    file.write({1: Move((), "http://d:1")})
    file.write(MOVES)
    assert file.read() == MOVES
    file.remove()
    file.remove()
    assert file.read() == {}
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "text", ["", "{", "[]", "5", '{"2": 5}', '{"x": {}}', '{"2": {"old": []}}']
)
def test_a_damaged_file_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "moves").write_text(text)
    with pytest.raises(InvalidMoves, match="remove it, and run kvdbctl readdress"):
        MovesFile(real_filesystem(), str(tmp_path)).read()


def test_a_url_that_the_member_gets_later_is_not_affected() -> None:
    assert moved_url(MOVES, 2, "http://a:1") == "http://c:1"
    assert moved_url(MOVES, 2, "http://b:1") == "http://c:1"
    assert moved_url(MOVES, 2, "http://d:1") == "http://d:1"
    assert moved_url(MOVES, 1, "http://a:1") == "http://a:1"
