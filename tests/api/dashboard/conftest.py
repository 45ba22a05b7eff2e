"""Fixtures: a browser for all tests, and a page for each."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.dashboard.browser import chromium, open_page
from tests.support.processes import LocalCluster
from tests.support.steady import steady_cluster


@pytest.fixture(scope="package")
def browser() -> Iterator[Any]:
    """A Chromium.  While it is open, no other test can run a loop of asyncio."""
    with chromium() as found:
        yield found


@pytest.fixture
def page(browser: Any) -> Iterator[Any]:
    """A page of desktop size."""
    with open_page(browser) as made:
        yield made


@pytest.fixture(scope="package")
def calm(
    browser: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LocalCluster]:
    """A cluster of three that no test disturbs."""
    with steady_cluster(tmp_path_factory.mktemp("calm")) as cluster:
        yield cluster
