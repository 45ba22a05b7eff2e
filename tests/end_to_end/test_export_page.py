"""The commands of docs/guides/export-and-import.md, typed against a real member."""

import pytest

from tests.end_to_end.typed_pages import type_page
from tests.support.console_docs import Shell
from tests.support.processes import PATIENCE


@pytest.mark.slow
def test_the_page_can_be_typed(kvdb_member, tmp_path):
    environment = {"KVDB_ENDPOINTS": kvdb_member.url, "KVDB_TIMEOUT": str(PATIENCE)}
    type_page(Shell(tmp_path, {}, environment), "docs/guides/export-and-import.md")
