"""
How help texts and messages refer to the manual, which pip does not install.
"""

from __future__ import annotations


def manual_page(page: str, section: str | None = None) -> str:
    """
    Return the words that tell a user where a page of the manual is.

    @param page: the page's path under docs/, such as `reference/limits.md`.
    @param section: a heading on that page.
    """
    place = f"the page docs/{page} of the manual in kvdb's source"
    return place if section is None else f'"{section}" on {place}'
