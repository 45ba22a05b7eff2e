"""
Reads the keys of a server of etcd's v3 API, through its JSON gateway.

::

    POST /v3/kv/range --> {"header": {"revision": "7"}, "kvs": [...], "more": true}

That server is not the cluster.  It has its own login, and its gateway may be at an
older path, so its requests do not go through a `Client`.

Rules:

* All pages show the revision of the first one.
* Requests only read, so they are repeated when there is no response.
* The size of a page follows the sizes of the values, which only the server knows.
"""

from __future__ import annotations

import math
from base64 import b64decode
from collections.abc import AsyncIterator
from typing import Any, Final

from attrs import define, field
from twisted.internet.task import deferLater

from kvdb.client.errors import (
    ClientError,
    Compacted,
    NotTrusted,
    Refused,
    Unavailable,
    UnexpectedResponse,
)
from kvdb.client.network.exchange import (
    CertificateRefused,
    HTTPRequest,
    HTTPResponse,
    NoResponse,
    TooLong,
    Transport,
)
from kvdb.client.operations.gateway import gateway_content, gateway_request
from kvdb.common.key_range import with_prefix
from kvdb.common.names.errors import ErrorName
from kvdb.common.names.etcd_words import etcd_name_in
from kvdb.tools.transfer.key_source import SourceKey, SourcePage

ADDRESSES: Final = ("/v3", "/v3beta", "/v3alpha")
"""The paths of etcd's JSON gateway: since 3.4, in 3.3, and in 3.2 and before."""

FIRST_PAGE_KEYS: Final = 100
MAX_PAGE_KEYS: Final = 1000
"""The most keys that one request reads from etcd."""

ETCD_PAGE_BYTES: Final = 1 << 20
"""If a response from etcd exceeds this many bytes, later pages ask for fewer keys."""

ATTEMPTS: Final = 5  # how often a request is sent if etcd does not respond
ETCD_PAUSE_SECONDS: Final = 1.0
"""Seconds to pause before repeating a request to which etcd did not respond."""

RESPONSE_SECONDS: Final = 30.0

_RESOURCE_EXHAUSTED: Final = 8  # gRPC status: a response too long for the gateway
_OUT_OF_RANGE: Final = 11
"""The gRPC status code with which etcd refuses a compacted or future revision."""

_RETRIED: Final = (429, 502, 503, 504)


class _PageTooLong(Exception):
    """
    A page of keys from etcd exceeds a size limit of that server or of this client.
    """


@define(slots=True, eq=False)
class EtcdSource:
    """
    An etcd server from which `import` reads keys.

    @ivar endpoint: its URL.
    @ivar user, password: exchanged for a token; None if it requires none.
    @ivar timeout: seconds for a request, including all attempts.
    """

    reactor: Any
    endpoint: str
    transport: Transport
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    timeout: float = math.inf
    _address: str = ""
    _token: str | None = field(default=None, repr=False)

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """
        The keys that begin with `prefix`, in order.

        @raise Unavailable: the server does not respond.
        @raise Refused: the server refuses the request; the message is the server's.
        @raise Compacted: the revision of the first page was compacted meanwhile.
        """
        keys = with_prefix(prefix)
        # etcd takes an empty key for a missing one, and a NUL for no upper limit.
        start, end = keys.low or b"\0", keys.high or b"\0"
        revision, limit = 0, FIRST_PAGE_KEYS
        while True:
            request = {
                "key": start,
                "range_end": end,
                "limit": limit,
                "revision": revision,
            }
            try:
                size, page, more = await self._range(request, revision)
            except _PageTooLong as error:
                if limit == 1:
                    raise self._unexpected(str(error)) from error
                limit = max(1, limit // 10)
                continue
            yield page
            if not more:
                return
            if not page.entries or page.entries[-1].key < start:
                raise self._unexpected("the next page would begin before this one")
            revision, start = page.revision, page.entries[-1].key + b"\0"
            if size > ETCD_PAGE_BYTES:
                limit = max(1, limit // 2)
            elif 2 * size < ETCD_PAGE_BYTES:
                limit = min(2 * limit, MAX_PAGE_KEYS)

    async def edges(self, prefix: bytes) -> list[SourceKey]:
        """
        A few keys that begin with `prefix`.  If any such key goes on with another byte
        than a slash, one of these does.
        """
        end, found = with_prefix(prefix).high or b"\0", list[SourceKey]()
        # Those keys sort before and after the directory; "0" is the byte after "/".
        for start in (prefix or b"\0", prefix + b"0"):
            request = {"key": start, "range_end": end, "limit": 2, "keys_only": True}
            _, page, _ = await self._range(request, 0)
            found += page.entries
        return found

    async def _range(
        self, request: dict[str, Any], revision: int
    ) -> tuple[int, SourcePage, bool]:
        """Read a range, and return its bytes, its keys, and whether more follow."""
        size, response = await self._call("kv/range", request)
        try:
            return size, _page_of(response, revision), response.get("more") is True
        except (AttributeError, KeyError, TypeError, ValueError):
            raise self._unexpected("the response is not one of etcd") from None

    async def _call(
        self, path: str, request: dict[str, Any]
    ) -> tuple[int, dict[str, Any]]:
        """
        Call etcd's gateway, signing in if necessary, and return the size of the
        response in bytes and its JSON content.
        """
        if self.user is not None and self._token is None:
            await self._sign_in()
        response = await self._post(path, request)
        if response.status == 401 and self._token:  # the token has expired
            await self._sign_in()
            response = await self._post(path, request)
        return len(response.body), self._content(response)

    async def _sign_in(self) -> None:
        request = {"name": self.user, "password": self.password}
        response = await self._post("auth/authenticate", request)
        if etcd_name_in(_error_in(response)[1]) == "accounts-disabled":
            self._token = ""
            return
        token = self._content(response).get("token")
        if not isinstance(token, str):
            raise self._unexpected("the response has no token")
        self._token = token

    async def _post(self, path: str, request: dict[str, Any]) -> HTTPResponse:
        """Post a request to etcd, trying each path at which its JSON gateway may be."""
        headers = {}
        if self._token and path != "auth/authenticate":
            headers["Authorization"] = self._token
        for address in (self._address,) if self._address else ADDRESSES:
            response = await self._ask(gateway_request(path, request, headers, address))
            if response.status != 404:
                self._address = address
                return response
        raise self._unexpected("there is no JSON gateway of etcd's v3 API")

    async def _ask(self, request: HTTPRequest) -> HTTPResponse:
        deadline = self.reactor.seconds() + self.timeout
        for attempt in range(ATTEMPTS):
            if attempt:
                if self.reactor.seconds() + ETCD_PAUSE_SECONDS >= deadline:
                    break
                await deferLater(self.reactor, ETCD_PAUSE_SECONDS)
            left = max(deadline - self.reactor.seconds(), 0)
            try:
                response = await self.transport.ask(
                    self.endpoint, request, min(left, RESPONSE_SECONDS)
                )
            except TooLong as error:
                raise _PageTooLong(str(error)) from error
            except NoResponse as error:
                why = str(error)
                if error.hopeless:
                    hint = "Set --source-cacert to the CA that signed the certificate."
                    if isinstance(error, CertificateRefused):
                        hint = "Check --source-cert and --source-key."
                    raise NotTrusted(why, endpoint=self.endpoint, hint=hint) from error
                continue
            code, why = _error_in(response)
            if response.status not in _RETRIED or code == _RESOURCE_EXHAUSTED:
                return response
        raise Unavailable(why, endpoint=self.endpoint)

    def _content(self, response: HTTPResponse) -> dict[str, Any]:
        """
        Return the JSON content of a response from etcd.

        @raise _PageTooLong, ClientError: the response reports an error.
        """
        if response.status != 200:
            code, why = _error_in(response)
            if code == _RESOURCE_EXHAUSTED:
                raise _PageTooLong(why)
            kind: type[ClientError] = Refused
            hint = ""
            if code == _OUT_OF_RANGE:
                kind, hint = Compacted, "Retry: keys that were copied are not written."
            elif self.user is None and etcd_name_in(why) == ErrorName.UNAUTHENTICATED:
                hint = "Set --source-user and --source-password-file."
            raise kind(why, endpoint=self.endpoint, hint=hint, status=response.status)
        content = gateway_content(response)
        if content is None:
            raise self._unexpected("the response is not one of etcd")
        return content

    def _unexpected(self, why: str) -> UnexpectedResponse:
        return UnexpectedResponse(why, endpoint=self.endpoint)


def _page_of(response: dict[str, Any], revision: int) -> SourcePage:
    """
    Decode a page of keys from etcd's response to a range request.

    @param revision: the revision of the first page; 0 if this is the first page.
    @raise AttributeError, KeyError, TypeError, ValueError: the response is not a page.
    """
    entries = [
        SourceKey(
            b64decode(one["key"], validate=True),
            b64decode(one.get("value", ""), validate=True),
            int(one.get("lease", 0)) != 0,
        )
        for one in response.get("kvs", [])
    ]
    found = revision or int(response["header"]["revision"])
    return SourcePage(found, int(response.get("count", 0)), entries)


def _error_in(response: HTTPResponse) -> tuple[int, str]:
    """Return the gRPC status code and the message in an error response from etcd."""
    content = gateway_content(response)
    if content is not None:
        text = content.get("message") or content.get("error") or content.get("detail")
        code = content.get("code")
        if isinstance(text, str):
            return code if isinstance(code, int) else 0, text
    return 0, f"the server responded with status {response.status}"
