"""Keeps a page's requests from the member, until a test responds to them."""

from __future__ import annotations

from typing import Any

from tests.support.processes import until


def hold(page: Any, url: str, times: int | None = None) -> list[Any]:
    """Hold the requests that match `url`, and return the list of their routes."""
    held: list[Any] = []

    def keep(route: Any) -> None:
        held.append(route)

    page.route(url, keep, times=times)
    return held


def take(page: Any, held: list[Any]) -> Any:
    """Wait until a request is in `held`, and remove and return its route."""
    # Playwright calls the handlers of routes only during its own calls.
    until(lambda: page.title() and held, "a request is held")
    return held.pop(0)
