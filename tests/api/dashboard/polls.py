"""Steps through the polls of a page whose clock stands still, and reads its charts."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from tests.api.dashboard.browser import stop_clock
from tests.support.processes import Process, until

POLL_MS: Final = 1000

SAMPLE_SECONDS: Final = 2
"""The time between two samples of the charts, on the page's clock."""

_COUNT_POLLS: Final = f"""
{{
  const setTimeout = window.setTimeout;
  window.__polls = 0;
  window.setTimeout = (act, ms) => {{
    if (ms === {POLL_MS}) window.__polls += 1;
    return setTimeout(act, ms);
  }};
}}
"""
"""A poll has ended when the page sets the timer for the next."""

_WRITES: Final = """async () => {
  const { default: uPlot } = await import("./uPlot.esm.js");
  const plot = uPlot.sync("kvdb").plots.find(({ root }) => root.closest("#chart-keys"));
  return plot?.data[1] ?? [];
}"""


def open_cluster(page: Any, node: Process) -> None:
    """Open the view of the cluster, and wait for its first sample."""
    stop_clock(page)
    page.add_init_script(_COUNT_POLLS)
    page.goto(node.url + "/_/ui/")
    _await_poll(page, 1)


def take_sample(page: Any) -> None:
    """Let `SAMPLE_SECONDS` pass for the page, and wait until it has polled."""
    for _ in range(SAMPLE_SECONDS * 1000 // POLL_MS):
        with ending_poll(page):
            page.clock.run_for(POLL_MS)


@contextlib.contextmanager
def ending_poll(page: Any) -> Iterator[None]:
    """After the block, wait until one more poll has ended than before it."""
    ended = page.evaluate("window.__polls")
    yield
    _await_poll(page, ended + 1)


def _await_poll(page: Any, number: int) -> None:
    until(lambda: page.evaluate("window.__polls") >= number, "the page has polled")


def await_rates(node: Process) -> Any:
    """The member's own points, once it has one that shows the chart of reads."""

    def recorded() -> Any:
        rates = node.ask("GET", "/_/rates").json()
        return any(reads is not None for reads in rates["reads"]) and rates

    return until(recorded, "the member has recorded a rate", poll_seconds=0.2)


def legend(page: Any, label: str) -> Any:
    """The latest value of the series with this label."""
    return page.locator(".legend li", has_text=label).locator("output")


def drawn_writes(page: Any) -> list[float | None]:
    """The points of the line of writes, with None for a gap."""
    return list(page.evaluate(_WRITES))
