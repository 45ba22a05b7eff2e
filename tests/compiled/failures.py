"""A pytest plugin that writes the failed tests to the JSON file `--failures`."""

import json
from pathlib import Path

failures = {}


def pytest_addoption(parser):
    parser.addoption("--failures", type=Path)


def pytest_runtest_logreport(report):
    if report.failed:
        failure = failures.setdefault(report.nodeid, {"text": "", "ignored": []})
        failure["text"] += report.longreprtext
        failure["ignored"] += dict(report.user_properties).get("ignored", [])


def pytest_collectreport(report):
    if report.failed:
        failures[report.nodeid] = {"text": report.longreprtext, "ignored": []}


def pytest_sessionfinish(session):
    if not hasattr(session.config, "workerinput"):  # xdist's controller has all reports
        session.config.option.failures.write_text(json.dumps(failures, indent=1))
