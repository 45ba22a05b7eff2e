"""File names in progress displays."""

import pytest
from rich.progress import Progress

from kvdb.tools.cli.runtime.progress import label_column


@pytest.mark.parametrize("name", ["{date}", "{}", "}{", "[/x]", "%s", ":smile:"])
def test_a_label_is_shown_literally(name):
    progress = Progress(disable=True)
    progress.add_task("")
    assert label_column(name).render(progress.tasks[0]).plain == name
