"""
Checks that trial does and pytest-twisted does not: a test fails if it leaves something
behind in the reactor, or an error in the log.
"""

from __future__ import annotations

import functools
import gc
import os
import re
import signal
import sys
import warnings
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, Final, Literal

import pytest
from hypothesis import given, strategies
from twisted.internet import reactor
from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher
from zope.interface import provider

from tests import prerequisites, skips


def pytest_addoption(parser: pytest.Parser) -> None:
    skips.pytest_addoption(parser)


def pytest_configure(config: pytest.Config) -> None:
    """Set up the report of skips, signals, and the default selection."""
    skips.pytest_configure(config)
    prerequisites.set_up()
    # The slow tests take hours in one process, and need many other programs.
    if not (
        config.option.file_or_dir or config.option.markexpr or config.option.keyword
    ):
        config.option.markexpr = "not slow"
    # `nohup make test &` starts with SIGINT and SIGHUP ignored, and the processes of
    # tests would inherit that.  They do not inherit a handler.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_report_header(config: pytest.Config) -> list[str]:
    is_quick = config.option.markexpr == "not slow"
    return ["only the quick tests; make slow runs the others"] if is_quick else []


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Any, Any]:
    """Say in one line how to install a package that only slow tests import."""
    report = yield
    missing = report.failed and re.search(
        r"No module named '(\w+)'", report.longreprtext
    )
    if missing:
        report.longrepr = prerequisites.advice([missing[1]], "dev")
    return report


SLOW: Final = (
    "benchmarks",
    "chaos",
    "client/test_aio_threads.py",  # needs FastAPI, which only `make slow` installs
    "client/test_end_to_end.py",
    "client/test_secured.py",
    "api/dashboard",
    "end_to_end",
    "simulation",
)
"""Packages of tests that are marked `slow` as a whole."""

SLOW_IN_PROCESS: Final = (
    "core/access",
    "core/backup",
    "tools/cli",
    "contract",
    "tools/deploy",
    "embed",
    "api/etcd",
    "api/http",
    "api/http2",
    "core/node",
    "tools/offline",
    "core/peer",
    "api/queries",
    "api/rest",
    "simulation",
    "core/store",
    "testing",
    "core/tls",
    "core/wal",
)
"""Packages whose slow tests run the code under test in their own process."""

COUNTED_WITH_CHILDREN: Final = ("tools/cli", "tools/deploy", "test_pytest_plugin.py")
"""Tests whose child processes count lines too, because some code runs only there."""

WITHOUT_SYNCS: Final = (
    "core/backup",
    "server",
    "tools/cli",
    "tools/deploy",
    "tools/offline",
    "upstream",
)
"""Packages whose tests write many real files, and simulate no loss of power on them."""

LONGEST: Final = (
    "test_three_machines.py",
    "test_install.py",
    "test_procedures.py",
    "test_mixed_versions.py",
    "test_tour.py",
)
"""They run first: other processes would wait for them at the end."""


@functools.lru_cache(maxsize=16)  # all tests of a file ask the same
def _is_in(path: Path, places: tuple[str, ...]) -> bool:
    """Whether `path` is in one of `places`, which are relative to this directory."""
    return any(path.is_relative_to(Path(__file__).parent / place) for place in places)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Import the tests without the garbage collector: it would find little to free."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_ignore_collect(
    collection_path: Path, config: pytest.Config
) -> Literal[True] | None:
    """Import no tests that are left out: `make test` does not install their tools."""
    left_out = config.option.markexpr == "not slow" and _is_in(collection_path, SLOW)
    return True if left_out else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark what `make test` leaves to `make slow`, and what counts no lines."""
    for item in items:
        if _is_in(item.path, SLOW):
            item.add_marker(pytest.mark.slow)
        # Most slow tests have their lines run by other processes, so counting would
        # only delay them.
        if item.get_closest_marker("slow") and not _is_in(item.path, SLOW_IN_PROCESS):
            item.add_marker(pytest.mark.no_cover)
        # Other tests cover the same lines, with one example instead of dozens.
        if getattr(getattr(item, "obj", None), "is_hypothesis_test", False):
            item.add_marker(pytest.mark.no_cover)
    items.sort(key=lambda item: item.path.name not in LONGEST)


@pytest.fixture(scope="session", autouse=True)
def first_use_of_hypothesis() -> None:
    """
    On Python 3.14, Hypothesis wrongly warns about its own random source at its first
    use.  No filter can hide that in a test, because trial's `TestCase` overrides them.
    """
    if sys.version_info >= (3, 14):
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "It looks like `register_random`")
            given(strategies.none())(lambda _: None)()


@pytest.fixture(scope="session")
def coverage_of_children(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The settings with which a child process saves its lines for pytest-cov."""
    root = Path(__file__).parent.parent
    path = tmp_path_factory.mktemp("coverage") / "settings.ini"
    path.write_text(
        f"[run]\ninclude = {root}/kvdb/*, {root}/simulation/*\n"
        f"data_file = {root}/.coverage\n"
        "parallel = true\ndisable_warnings = no-data-collected, no-sysmon\n"
    )
    return path


@pytest.fixture(autouse=True)
def count_lines_of_children(request: pytest.FixtureRequest) -> None:
    """With `--cov`, count the lines of the processes of `COUNTED_WITH_CHILDREN`."""
    if not request.config.getoption("cov_source", None):
        return
    if _is_in(request.path, COUNTED_WITH_CHILDREN):
        path = request.getfixturevalue("coverage_of_children")
        monkeypatch = request.getfixturevalue("monkeypatch")
        monkeypatch.setenv("COVERAGE_PROCESS_START", str(path))


@pytest.fixture
def cheap_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hash new passwords at a sixteenth of the cost."""
    monkeypatch.setattr("kvdb.core.access.secrets.LOG_N", 10)


@pytest.fixture(autouse=True)
def instant_syncs(request: pytest.FixtureRequest) -> None:
    """
    In `WITHOUT_SYNCS`, let a sync check its descriptor, but not wait for the disk.
    Child processes and RocksDB still sync.
    """
    if _is_in(request.path, WITHOUT_SYNCS):
        monkeypatch = request.getfixturevalue("monkeypatch")
        for name in {"fsync", "fdatasync"}.intersection(vars(os)):
            monkeypatch.setattr(os, name, os.fstat)


def _sockets(loop: Any) -> set[Any]:
    return {reader for reader in loop.getReaders() if hasattr(reader, "getHost")}


@pytest.fixture(autouse=True)
def nothing_left_behind(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test that leaves delayed calls, sockets or logged errors behind."""
    if request.instance is not None and hasattr(request.instance, "flushLoggedErrors"):
        yield  # a trial test case, which checks this itself
        return
    loop: Any = reactor
    before = _sockets(loop)
    errors: list[str] = []

    @provider(ILogObserver)
    def observe(event: LogEvent) -> None:
        if event["log_level"] >= LogLevel.error:
            errors.append(str(event.get("log_failure") or event.get("log_format")))

    globalLogPublisher.addObserver(observe)
    # Fixtures of the last test are released only now.  What is left after that is not
    # examined again: it would take longer than most tests.
    gc.collect()
    gc.freeze()
    yield
    gc.collect()
    globalLogPublisher.removeObserver(observe)
    calls = [call for call in loop.getDelayedCalls() if call.active()]
    sockets = _sockets(loop) - before
    for call in calls:
        call.cancel()
    for left in sockets:
        loop.removeReader(left)
    if request.node.get_closest_marker("logs_errors") is None:
        assert not errors, f"errors were logged: {errors}"
    assert not calls, f"delayed calls are left: {calls}"
    assert not sockets, f"sockets are left: {sockets}"
