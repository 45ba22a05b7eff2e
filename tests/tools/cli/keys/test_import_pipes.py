"""`import` from a pipe that does not end."""

import os
import shutil
import subprocess
from contextlib import ExitStack
from io import BytesIO
from types import SimpleNamespace

import pytest

from kvdb.client import Refused
from kvdb.tools.transfer.formats.detection import Format
from kvdb.tools.transfer.formats.entries import (
    MAX_DOCUMENT_BYTES,
    InvalidInput,
    read_document,
)
from kvdb.tools.transfer.import_sources import find_stored
from tests.support.kvdbctl import KVDBCTL
from tests.support.processes import PATIENCE

MIB = 1 << 20


@pytest.mark.parametrize("kind", [None, Format.ENV, Format.ETCD])
def test_the_copy_ends_at_the_limit_of_its_format(kind):
    pipe = BytesIO(b"A=1\n" * (MAX_DOCUMENT_BYTES // 4 + MIB))
    with ExitStack() as cleanup, pytest.raises(InvalidInput, match="32 MiB"):
        read_document(find_stored("-", kind, pipe, cleanup).file)
    assert pipe.tell() < MAX_DOCUMENT_BYTES + MIB


@pytest.mark.parametrize(
    ("data", "text", "most"),
    [(b'{"key": "a"}\n', "90% of the free", 7.5), (b"y", "not recog", 1)],
)
@pytest.mark.parametrize("size", [8 * MIB, 0])
def test_no_other_input_fills_the_disk(monkeypatch, data, text, most, size):
    monkeypatch.setattr(os, "sysconf", lambda _: 4096)  # 16 MiB of memory
    pipe = BytesIO(data * (10 * MIB // len(data)))
    monkeypatch.setattr(
        shutil,
        "disk_usage",
        lambda _: SimpleNamespace(total=size, free=size - pipe.tell()),
    )
    with ExitStack() as cleanup, pytest.raises(Refused, match=text):
        find_stored("-", None, pipe, cleanup)
    assert pipe.tell() < most * MIB


@pytest.mark.parametrize("size", [4 * MIB, 0])
def test_a_pipe_that_fits_is_copied_also_if_the_disk_reports_no_size(monkeypatch, size):
    pipe = BytesIO(b'{"key": "a"}\n' * (MIB // 4))
    monkeypatch.setattr(
        shutil,
        "disk_usage",
        lambda _: SimpleNamespace(total=size, free=max(size - pipe.tell(), 0)),
    )
    with ExitStack() as cleanup:
        assert find_stored("-", None, pipe, cleanup).file.read() == pipe.getvalue()


@pytest.mark.slow
def test_a_signal_ends_the_wait_for_a_named_pipe(kvdb_member, tmp_path):
    os.mkfifo(path := tmp_path / "pipe")
    words = [KVDBCTL, "--endpoints", kvdb_member.url, "import", path]
    with subprocess.Popen(words) as process, open(path, "wb"):
        process.terminate()
        assert process.wait(PATIENCE) == 143


def test_without_a_writable_directory_a_bounded_copy_is_in_memory(monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", "/nonexistent")
    line = b'{"key": "a"}\n'
    with ExitStack() as cleanup:
        assert find_stored("-", None, BytesIO(line), cleanup).file.read() == line
        with pytest.raises(Refused, match="32 MiB in memory"):
            find_stored("-", None, BytesIO(line * 3 * MIB), cleanup)
