from datetime import UTC, datetime

import pytest

from kvdb.tools.deploy.administrator import create_cluster
from tests.tools.deploy.apply.site import Site


@pytest.fixture
def bare(tmp_path, record, monkeypatch):
    """Machines without kvdb.  All paths have spaces and characters of the shell."""
    admin = create_cluster(tmp_path / "it's $(here); x", record, datetime.now(UTC))
    monkeypatch.chdir(tmp_path)
    site = Site(tmp_path / "a b;&(c)", admin.path, monkeypatch)
    yield site
    site.close()


@pytest.fixture
def site(bare):
    bare.apply()
    bare.fewest = 3
    return bare
