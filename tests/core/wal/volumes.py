"""Data directories whose parts behave like mount points."""

import errno
import os
from pathlib import Path

import pytest

NAMES = (
    "log/lock",
    f"log/log-{1:016x}",
    "log/moves",
    "store/CURRENT",
    "store/INSTANCE",
)
LAYOUTS = [(), ("",), ("log",), ("store",), ("", "log"), ("", "log", "store")]


def fill(data, text):
    for name in NAMES:
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_text(text)


def texts(*directories):
    paths = (path for one in directories for path in Path(one).rglob("*"))
    return [path.read_text() for path in paths if path.is_file()]


@pytest.fixture(params=LAYOUTS, ids=str)
def data(request, tmp_path, monkeypatch):
    """A data directory, in parts of which renaming fails as at a mount point."""
    volumes = [tmp_path / "data" / one for one in request.param]
    for one in volumes:
        (one / "lost+found").mkdir(parents=True)

    def rename(old, new, real=os.replace):
        old, new = Path(old), Path(new)
        if any((one in old.parents) != (one in new.parents) for one in volumes):
            raise OSError(errno.EXDEV, "another volume")
        assert not any(one.is_relative_to(old) or one == new for one in volumes)
        real(old, new)

    monkeypatch.setattr(os, "rename", rename)
    monkeypatch.setattr(os, "replace", rename)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return tmp_path / "data"
