"""Finds the elements of the dashboard in a browser, and waits for them."""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.api.dashboard.browser import PATIENCE_MS
from tests.support.processes import Process

expect: Any = pytest.importorskip("playwright.sync_api").expect


def see(locator: Any, text: str | re.Pattern[str]) -> None:
    """Wait until an element has this text."""
    expect(locator).to_contain_text(text, timeout=PATIENCE_MS)


def event(page: Any, text: str) -> Any:
    return page.locator("#events li", has_text=text).first


def notification(page: Any) -> Any:
    """The latest notification, even after the seconds for which it is shown."""
    return page.get_by_role("status", include_hidden=True).and_(page.locator("#said"))


def visit(page: Any, node: Process, prefix: str) -> None:
    """Open a prefix, and wait until its changes are live."""
    page.goto(node.url + "/_/ui/#/keys?prefix=" + prefix.replace("/", "%2F"))
    see(page.locator("#live"), "Live")


def open_key(page: Any, name: str) -> None:
    page.locator("#keys").get_by_role("button", name=name, exact=True).click()
    see(page.locator("#detail-title"), name)
    expect(page.locator("#keys [data-open] button")).to_have_accessible_name(name)
    expect(page.locator("#detail-facts")).to_contain_text(re.compile(r"Revision\d"))


def answer(page: Any, choice: str) -> None:
    """Answer the question whether to discard a draft."""
    dialog = page.get_by_role("dialog", name="Discard your changes?")
    dialog.get_by_role("button", name=choice).click()
    expect(dialog).to_be_hidden()


def row(page: Any, name: str) -> Any:
    """The row of a key or prefix."""
    return page.locator(
        "#keys tr", has=page.get_by_role("button", name=name, exact=True)
    )
