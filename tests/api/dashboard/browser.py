"""
A real Chromium that shows the dashboard of real nodes.

Any error that a page reports (on its console, from a script, or a violation of its
content security policy) fails the test.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Iterator
from typing import Any

import pytest
from attrs import define, field

from tests.support.processes import PATIENCE

CHROMIUM = (
    shutil.which("chromium-headless-shell")  # a third of the others' processor time
    or shutil.which("chromium")
    or shutil.which("chromium-browser")
)
FLAGS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
DESKTOP = {"width": 1280, "height": 860}
PHONE = {"width": 360, "height": 740}
PATIENCE_MS = int(1000 * PATIENCE)
"""Timeout of expectations on a page."""

_LONG_REQUESTS = f"""
{{
  const timeout = AbortSignal.timeout.bind(AbortSignal);
  AbortSignal.timeout = (ms) => timeout(Math.max(ms, {PATIENCE_MS}));
}}
"""
"""Keeps a page from reporting a member as down because the machine is slow."""

_NOTE_VIOLATIONS = """
window.__violations = [];
addEventListener("securitypolicyviolation", (event) =>
  window.__violations.push(`${event.violatedDirective} ${event.blockedURI}`));
"""


@define
class PageErrors:
    """The errors reported by pages."""

    heard: list[str] = field(factory=list)

    def watch(self, page: Any) -> None:
        """Record the errors of a page."""

        def console(message: Any) -> None:
            # Chromium logs every response with status 400 or above; the page expects
            # them.
            is_answer = message.text.startswith("Failed to load resource")
            if message.type in ("error", "warning") and not is_answer:
                self.heard.append(f"{message.type}: {message.text}")

        page.on("console", console)
        page.on("pageerror", lambda error: self.heard.append(f"failed: {error}"))


@contextlib.contextmanager
def chromium(*flags: str) -> Iterator[Any]:
    """A browser with a new profile directory, and more flags."""
    if CHROMIUM is None:
        pytest.skip(
            "Chromium is not installed (apt-get install chromium-headless-shell)"
        )
    playwright = pytest.importorskip("playwright.sync_api")
    playwright.expect.set_options(timeout=PATIENCE_MS)  # it ignores that of a context
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(
            executable_path=CHROMIUM, args=[*FLAGS, *flags]
        )
        try:
            yield browser
        finally:
            browser.close()


@contextlib.contextmanager
def open_page(browser: Any, strict: bool = True, **options: Any) -> Iterator[Any]:
    """
    Open a page with a new profile; if it is strict, reported errors fail the test.
    """
    errors = PageErrors()
    context = browser.new_context(**{"viewport": DESKTOP, **options})
    context.set_default_timeout(PATIENCE_MS)
    context.add_init_script(_NOTE_VIOLATIONS)
    context.add_init_script(_LONG_REQUESTS)
    page = context.new_page()
    errors.watch(page)
    try:
        yield page
        if not strict:
            return
        violations = page.evaluate("window.__violations")
        assert not violations, f"the policy was broken: {violations}"
        assert not errors.heard, f"the page reports errors: {errors.heard}"
    finally:
        # A request may still be with a handler, which fails once its page is closed.
        page.unroute_all(behavior="ignoreErrors")
        context.close()


def stop_clock(page: Any) -> None:
    """
    Stop the clock of a page before it is loaded.  Its timers then fire only in
    `page.clock.run_for`, so what it shows for a few seconds stays until the test looks.
    """
    now = time.time()
    # An installed clock runs until it is paused, and cannot be paused in its past.
    page.clock.install(time=now - 2 * PATIENCE)
    page.clock.pause_at(now)
