"""
The pytest plugin: fixtures with real members.  See docs/guides/embedding.md.

Rule: pytest loads this module in every project that has kvdb installed, so the module
imports the rest of kvdb only when a test requests a fixture.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from kvdb.testing import Cluster, Member

__all__ = [
    "kvdb_cluster",
    "kvdb_member",
    "kvdb_options",
    "pytest_configure",
    "pytest_runtest_makereport",
]

REPORTED_LOG_LINES: Final = 100
"""The most lines of each member's log that the report of a failed test shows."""

_CLUSTERS: Final = "kvdb_clusters"
"""
The attribute of a test item that lists the clusters of its fixtures.  `pytest.StashKey`
would make this module fail to load, and pytest with it, before pytest 7.
"""


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker `kvdb`."""
    config.addinivalue_line(
        "markers",
        "kvdb(size=3, **options): the size of kvdb_cluster, and options for the members"
        " of kvdb_member and kvdb_cluster, such as max_value_bytes=1024",
    )


@pytest.fixture
def kvdb_options() -> dict[str, Any]:
    """
    Options for the members of `kvdb_member` and `kvdb_cluster`, and the `size` of
    `kvdb_cluster`.  Override this fixture to set them for many tests.
    """
    return {}


@pytest.fixture
def kvdb_member(
    request: pytest.FixtureRequest, kvdb_options: dict[str, Any]
) -> Iterator[Member]:
    """A real kvdb member without data, which is ready to serve requests."""
    options = _with_markers(kvdb_options, request.node) | {"size": 1}
    with _cluster(request.node, "kvdb_member", options) as cluster:
        yield cluster.members[0]


@pytest.fixture
def kvdb_cluster(
    request: pytest.FixtureRequest, kvdb_options: dict[str, Any]
) -> Iterator[Cluster]:
    """A real kvdb cluster without data, whose three members are ready to serve."""
    options = _with_markers(kvdb_options, request.node)
    with _cluster(request.node, "kvdb_cluster", options) as cluster:
        yield cluster


def _with_markers(options: dict[str, Any], item: pytest.Item) -> dict[str, Any]:
    """Add the options of a test's `kvdb` markers; the marker nearest the test wins."""
    merged = dict(options)
    for marker in reversed(list(item.iter_markers("kvdb"))):
        if marker.args:
            pytest.fail(
                "the marker kvdb takes only keyword arguments, such as size=5",
                pytrace=False,
            )
        merged.update(marker.kwargs)
    return merged


@contextmanager
def _cluster(
    item: pytest.Item, fixture: str, options: dict[str, Any]
) -> Iterator[Cluster]:
    """Run a cluster, and make its logs available to the reports of the test `item`."""
    from kvdb.testing import Cluster

    cluster = Cluster(**options)
    vars(item).setdefault(_CLUSTERS, {})[fixture] = cluster
    with cluster:
        yield cluster


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the end of each member's log to the report of a failed test."""
    report = (yield).get_result()
    if report.failed:
        for fixture, cluster in vars(item).get(_CLUSTERS, {}).items():
            for member in cluster.members:
                lines = member.log.splitlines()[-REPORTED_LOG_LINES:]
                title = f"Log of member {member.id} of {fixture}"
                report.sections.append((title, "\n".join(lines)))
    if report.when == "teardown":
        # pytest keeps every item until the session ends, and would keep the logs too.
        vars(item).pop(_CLUSTERS, None)
