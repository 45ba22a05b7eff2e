"""
Measure what many callers with responses of about 1 MB do to members with `--memory 256`
and to a bystander.  Exit with status 1 if a row could not be measured.

The loads are gets of 1 MB over gRPC (`gets`) and JSON (`json`), reads of /_/history
(`history`), RangeStream (`streams`), and gets whose callers hang up without reading
(`hangups`).  The bystander renews a lease and reads a page of 200 kB.  A time near the
duration of the run means that it waited until the load stopped.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import signal
import sys
import tempfile
from collections import Counter
from itertools import product
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from benchmarks.certificates import Certificates
from benchmarks.flood.cells import brief
from benchmarks.flood.check import login_options, prepare_machine, say, started
from benchmarks.flood.suite import await_ready, go_client, output_of, pinned, supervise
from benchmarks.goload import MARGIN_SECONDS, Goload
from benchmarks.load import Kind, Load
from benchmarks.process import Failed
from benchmarks.systems.base import fresh_directory
from benchmarks.systems.kvdb import Kvdb, baseline_of

MEMBER_OPTIONS: Final = ("--memory", "256")
SESSION_TTL_SECONDS: Final = 5

_VALUES: Final = Load(Kind.FILL, 1, 1_000_000, keys=16, prefix="/app/values/")
_CHANGES: Final = Load(Kind.FILL, 1, 10_000, keys=1, prefix="/app/history/")
LOADS: Final = {
    "gets": _VALUES,
    "json": _VALUES,
    "history": _CHANGES,
    "streams": _VALUES,
    "hangups": _VALUES,
}
"""The keys that each load in `goload/large_reads.go` reads, by the load's name."""

PAGE: Final = Load(Kind.FILL, 1, 2000, keys=100, prefix="/app/page/")
"""The keys of the bystander's page of 200 kB."""

HEADER: Final = (
    "| load | callers | reads | failed calls | closed connections | session"
    " | peak, MiB | slowest renewal, s | slowest page, s | commonest error |\n"
    + "| --- " * 10
    + "|"
)
"""The head of the Markdown table to which `Outcome.columns` adds."""


@frozen(slots=True, kw_only=True)
class Outcome:
    """
    What was measured under one load.

    @ivar reads: calls that succeeded; in `hangups`, clients whose first response began.
    @ivar errors: the number of the load's failed calls, by their error.
    @ivar closed_connections: connections of the load that ended against its will.
    @ivar peak_bytes: the highest peak of resident memory among the members.
    @ivar bystander: the Go client's figures for the kinds `renew` and `page`.
    """

    reads: int
    errors: dict[str, int]
    closed_connections: int
    is_session_kept: bool
    peak_bytes: int
    bystander: dict[str, Any]

    def columns(self) -> list[str]:
        """The columns of `HEADER` from `reads` on."""
        errors = Counter(self.errors)
        slowest = []
        for kind in ("renew", "page"):
            figures = self.bystander[kind]
            text = f"{max(map(int, figures['histogram'])) / 1e6:.2f}"
            failures = sum(figures["errors"].values())
            slowest.append(f"{text} ({failures:,} failed)" if failures else text)
            errors.update(figures["errors"])
        return [
            f"{self.reads:,}",
            f"{sum(self.errors.values()):,}",
            f"{self.closed_connections:,}",
            "kept" if self.is_session_kept else "lost",
            f"{self.peak_bytes >> 20:,}",
            *slowest,
            brief(errors.most_common(1)[0][0]) if errors else "-",
        ]


def measure(cluster: Kvdb, load: str, callers: int, seconds: int) -> Outcome:
    """
    Start `cluster`, run one of `LOADS` on it, and stop it.

    @raise Failed: a member or a client has failed.
    """
    member_cpu, *other_cpus = sorted(os.sched_getaffinity(0))
    cluster.certificates = Certificates.create(cluster.directory / "tls")
    data = LOADS[load]
    with contextlib.ExitStack() as stack:
        stack.enter_context(pinned(other_cpus))
        stack.enter_context(started(cluster, "fast", member_cpu, data, PAGE))
        options = _client_options(cluster.certificates, "bystander", PAGE)
        options += ["-span", str(PAGE.keys)]
        bystander = stack.enter_context(go_client(cluster, "bystander", options))
        await_ready(bystander)
        options = _client_options(cluster.certificates, load, data)
        options += ["-callers", str(callers), "-seconds", str(seconds)]
        options += ["-ttl", str(SESSION_TTL_SECONDS)]
        client = stack.enter_context(go_client(cluster, "load", options))
        supervise(cluster, client, seconds + MARGIN_SECONDS, 1)
        report = json.loads(output_of(client))
        waits = json.loads(output_of(bystander))
        for member in cluster.members:
            member.process.require_alive()
        peak_bytes = max(usage.peak_bytes for usage in cluster.usage().values())
    return Outcome(**report, peak_bytes=peak_bytes, bystander=waits)


def _client_options(certificates: Certificates, name: str, data: Load) -> list[str]:
    return [
        *login_options(certificates, data.prefix),
        *("-large-reads", name),
        *("-keys", str(data.keys), "-value-bytes", str(data.value_bytes)),
    ]


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Read the command line; exit with status 2 if it is invalid."""
    name = "python -m benchmarks.flood.large_reads"
    parser = argparse.ArgumentParser(name, description=__doc__)
    add = parser.add_argument
    add("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    add("--callers", nargs="+", type=int, default=[200, 2000])
    add("--seconds", type=int, default=10, help="the duration of each load")
    add("--installation", type=Path, help="measure kvdb in this virtual environment")
    options = parser.parse_args(arguments)
    if min(options.seconds, *options.callers) < 1:
        parser.error("--callers and --seconds must be at least 1")
    return options


def main(arguments: list[str] | None = None) -> int:
    """Print a row for each load and number of callers, and return the exit status."""
    options = parse(arguments)
    kind = baseline_of(Kvdb, options.installation) if options.installation else Kvdb
    status = 0
    with tempfile.TemporaryDirectory(prefix="kvdb-large-reads-") as name:
        goload = Goload(Path(name))
        if problem := prepare_machine(kind, goload):
            sys.stderr.write(f"error: {problem}\n")
            return 2
        say(HEADER)
        for load, callers in product(options.loads, options.callers):
            directory = fresh_directory(Path(name), load)
            cluster = kind(directory, goload, options=MEMBER_OPTIONS)
            try:
                columns = measure(cluster, load, callers, options.seconds).columns()
            except Failed as error:
                columns, status = [*7 * ["-"], f"not measured: {error}"], 1
            say(f"| {load} | {callers:,} | {' | '.join(columns)} |")
            shutil.rmtree(directory)
    return status


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
