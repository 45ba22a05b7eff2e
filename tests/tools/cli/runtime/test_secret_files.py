"""The size limit of files with a password or token."""

import pytest

from kvdb.client.environment import completed
from kvdb.common.saved_text import MAX_SECRET_FILE_BYTES
from kvdb.tools.cli.runtime.options import read_secret


def test_a_file_at_the_limit_is_read(tmp_path):
    secret = "x" * MAX_SECRET_FILE_BYTES
    (tmp_path / "secret").write_text(secret)
    assert read_secret("password-file", str(tmp_path / "secret")) == secret


def test_an_endless_file_is_refused():
    limit = f"longer than {MAX_SECRET_FILE_BYTES} bytes"
    with pytest.raises(ValueError, match=limit):
        read_secret("password-file", "/dev/zero")
    with pytest.raises(ValueError, match=limit):
        completed({"KVDB_TOKEN_FILE": "/dev/zero"}, None, None, (None, None, None))
