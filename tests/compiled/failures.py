"""
A pytest plugin that writes the failed tests to the JSON file `--failures`.  A skip that
CI would not allow counts as a failure.
"""

import json
from pathlib import Path

from tests.skips import ALLOWED, Skip

failures = {}


def pytest_addoption(parser):
    parser.addoption("--failures", type=Path)


def pytest_runtest_logreport(report):
    is_skipped = report.skipped and not hasattr(report, "wasxfail")
    skip = Skip(report.nodeid, report.longreprtext)
    if report.failed or (is_skipped and not any(one.covers(skip) for one in ALLOWED)):
        failure = failures.setdefault(report.nodeid, {"text": "", "ignored": []})
        failure["text"] += report.longreprtext
        failure["ignored"] += dict(getattr(report, "user_properties", ())).get(
            "ignored", []
        )


def pytest_collectreport(report):
    pytest_runtest_logreport(report)


def pytest_sessionfinish(session):
    if not hasattr(session.config, "workerinput"):  # xdist's controller has all reports
        session.config.option.failures.write_text(json.dumps(failures, indent=1))
