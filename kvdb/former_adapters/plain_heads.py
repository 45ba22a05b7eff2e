"""The functions with which the fast path of 0.3.0 examined a request's headers."""

from __future__ import annotations

import re
from typing import Final

from kvdb.http.checks import check_host
from kvdb.http.heads import parse_head
from kvdb.http.responses import Problem
from kvdb.http.web_pages import Hosts

NOT_PLAIN: Final = -1
"""What `body_length` returns for headers that twisted.web must serve."""

_AUTHORIZATION: Final = re.compile(rb"(?i)(\r\nauthorization:[ \t]*([^\r]+))")


def body_length(section: bytes, hosts: Hosts | None = None) -> int:
    """
    Return the length of the body that follows a request's header section, in which a
    CRLF precedes each line.  Return `NOT_PLAIN` if the fast path would not accept it.

    @param hosts: the allowed values of the Host header; None for all.
    """
    head = parse_head(b"PUT / HTTP/1.1%b\r\n\r\n" % section)
    if head is None:
        return NOT_PLAIN
    _method, _target, fields, _size = head
    try:
        check_host(fields.headers["host"])
        if hosts is not None:
            hosts.check(fields.headers["host"])
    except (KeyError, Problem):
        return NOT_PLAIN
    return fields.length


def split_authorization(section: bytes) -> tuple[bytes, bytes | None]:
    """
    Return a request's header section without its `Authorization` header, and that
    header's value.  Unless there is exactly one such header, return the section
    unchanged, with None.
    """
    found = _AUTHORIZATION.findall(section)
    if len(found) != 1:
        return section, None
    [(line, value)] = found
    return section.replace(line, b""), value
