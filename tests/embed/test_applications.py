"""The helpers with which the tests of this package run applications."""

import pytest

from tests.embed.applications import after, application


def test_waiting_for_output_has_a_limit_and_shows_what_came(tmp_path):
    code = "import os; os.write(1, b'one 1\\ntwo\\nhalf a li'); input()"
    with application(tmp_path, "-c", code) as process:
        assert after(process, "one") == "1"
        with pytest.raises(AssertionError, match=r"after 0\.2 s:\ntwo\nhalf a li$"):
            after(process, "three", seconds=0.2)
