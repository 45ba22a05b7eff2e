"""
Run all tests on the compiled build, and find a cause for each one that fails.

Compiled code refuses a test's subclass or stand-in, and says so.  It ignores a patch in
silence, so such a test is run again in plain Python with its patches ignored, where it
must fail too.  Any other failure that `EXCLUDED` does not explain is a fault.
"""

import json
import os
import re
import subprocess
import sys
from collections import Counter

from tests.support import ROOT

REFUSALS = {
    "a subclass": re.compile("interpreted classes cannot inherit from compiled"),
    "a wrong type": re.compile(r"object expected; got (tests|unittest\.mock)\."),
}

CRASH = re.compile("worker '.*' crashed|Segmentation fault|Fatal Python error")

SEEN_IN_PART = "a patch that only the test and the plain modules see"
FILES = "the build's own files"
EXCLUDED = {
    "test_a_container_is_found_wherever_a_member_keeps_it": "a search of `__dict__`",
    "test_every_listed_module_can_be_rewritten": FILES,
    "test_every_package_names_its_modules": FILES,
    "test_help_version_and_invalid_options": "the build's name in its version",
    "test_nothing_grows_while_the_live_data_stays_the_same": "a search of `__dict__`",
    "test_the_client_alone": FILES,
    "test_a_failed_read_after_a_large_revision_loses_no_change": SEEN_IN_PART,
    "test_a_record_of_unknown_type_is_refused": "a wrong type",
    "test_a_watch_that_catches_up": "a count of Python's calls",
    "test_nothing_waits_for_a_flush_that_cannot_start": SEEN_IN_PART,
    "test_the_index_agrees_with_a_plain_scan": SEEN_IN_PART,
    "test_the_owner_describes_its_pairs": "a module's docstring",
}
"""The causes of the failures that nothing else explains, by the name of the test."""


def failures(tree, directory, *arguments):
    """Run pytest in `tree`, and return the details of its failures by their ids."""
    report = directory / "failures.json"
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "--no-summary"]
    command += ["-n4", "--dist=worksteal", "--max-worker-restart=100"]
    command += ["-p", "tests.compiled.failures", f"--failures={report}", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(tree)}
    status = subprocess.call(command, cwd=tree, env=environment)
    if status not in (0, 1):  # which are the two of a complete run
        sys.exit(f"pytest has ended with the status {status}")
    return json.loads(report.read_text())


def cause_of(test, failure):
    """Return the cause that a failure states, or that is listed for its test."""
    for cause, pattern in REFUSALS.items():
        if pattern.search(failure["text"]):
            return cause
    return EXCLUDED.get(test.partition("[")[0].rpartition("::")[2])


def explain(failed, directory):
    """Print the faults among the tests that have `failed`, and return their number."""
    # Nothing excuses a whole file, or a crash of Python.
    single = {
        t: f for t, f in failed.items() if "::" in t and not CRASH.search(f["text"])
    }
    causes = dict.fromkeys(failed) | {t: cause_of(t, f) for t, f in single.items()}
    if unknown := [test for test in single if causes[test] is None]:
        (directory / "unknown").write_text("\n".join(unknown))
        print("Repeating the failures in plain Python, with their patches ignored.")
        # To explain an assertion, pytest would print a whole cluster, in gigabytes.
        plugin = "-p", "tests.compiled.ignored_patches", "--assert=plain"
        again = failures(ROOT, directory, *plugin, f"@{directory}/unknown")
        for test in again.keys() & unknown:
            causes[test] = "a patch" if again[test]["ignored"] else None
    for test, cause in causes.items():
        print(f"excluded for {cause}: {test}" if cause else f"FAULT {test}")
        if cause is None:
            print(failed[test]["text"])
    counts = Counter(causes.values())
    faults = counts.pop(None, 0)
    print(f"{faults} faults; tests that are excluded, by their cause: {dict(counts)}")
    return faults


def passes(tree, directory):
    """Whether every test passes in `tree`, or is excluded for a verified cause."""
    everything = "-m", "slow or not slow", "tests"
    return not explain(failures(tree, directory, *everything), directory)
