"""Responses that a healthy cluster does not give on demand, with awkward texts."""

from __future__ import annotations

from typing import Any, Final

MARKUP: Final = "<img src=x onerror=alert(1)>"
_LONG: Final = "a-long-name-without-a-break".replace("-", "_") * 4

BACKUP: Final = {
    "url": f"s3://backups/{_LONG}",
    "age_seconds": 2.0,
    "revision": 812,
    "full_age_seconds": 3600.0,
    "gaps": 0,
    "error": None,
}
FAILING_BACKUP: Final = {
    **BACKUP,
    "age_seconds": 720.0,
    "gaps": 1,
    "error": f"the storage responded with {MARKUP}",
}

_BUSY: Final = {"reads": 1_234_560, "writes": 300, "bytes": 10_000_000}
_CALM: Final = {"reads": 5, "writes": 0, "bytes": 50}
_CLIENT: Final = {"user": MARKUP, "address": "2001:db8:85a3:8d3:1319:8a2e:370:7348"}
_ANONYMOUS: Final = {"user": None, "address": "10.0.0.8"}
TOP: Final = {
    "seconds": 10.0,
    "revision": 812,
    "approximate": True,
    "all_clients": False,
    "prefixes": [
        {"prefix": f"/{MARKUP}/", **_BUSY},
        {"prefix": f"/{_LONG}/", **_CALM},
        {"prefix_base64": "L/8v", **_CALM},
        {"prefix": "", **_CALM},
    ],
    "clients": [{**_CLIENT, **_BUSY}, {**_ANONYMOUS, **_CALM}],
    "watchers": [
        {**_CLIENT, "prefix": f"/{_LONG}/", "behind": 1_234_567, "paused": True},
        {**_ANONYMOUS, "start": "/a", "end": "/b", "behind": 3, "paused": False},
        {**_ANONYMOUS, "start": "/c", "end": None, "behind": 2, "paused": False},
        {**_ANONYMOUS, "key": MARKUP, "behind": 1, "paused": False},
    ],
}


def report_backup(page: Any, backup: dict[str, Any]) -> None:
    """Add `backup`, as it is at each request, to the statuses that a page receives."""

    def respond(route: Any) -> None:
        response = route.fetch()
        route.fulfill(response=response, json={**response.json(), "backup": backup})

    page.route("**/_/status", respond)
