"""
The iterators of results that come in pages, such as the keys with a prefix.

Rule: a listing moves on only after it has a page, so a wait that is cancelled or fails
consumes nothing, and can be repeated.  A generator would end instead, and its next wait
would report a complete listing.

The protocols are the overloaded types of `list` and `pages` for the asyncio and
blocking clients, which derive their methods with a `ParamSpec` that would keep only one
overload.  Their type parameters are the results of a listing with values, of one that
may have only keys, and for `list` of the same two with a delimiter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, Literal, Protocol, Self, TypeVar, overload

from kvdb.client.network.addresses import Key

T = TypeVar("T")
WithValues_co = TypeVar("WithValues_co", covariant=True)
MaybeValues_co = TypeVar("MaybeValues_co", covariant=True)
FoldedWithValues_co = TypeVar("FoldedWithValues_co", covariant=True)
FoldedMaybeValues_co = TypeVar("FoldedMaybeValues_co", covariant=True)


class Listing(Generic[T]):
    """An asynchronous iterator of the items of successive pages."""

    def __init__(
        self,
        fetch: Callable[[Any], Awaitable[tuple[Iterable[T], object]]],
        start: object = None,
    ) -> None:
        """
        @param fetch: returns the items of the page at a position, and the position of
            the next page, or None after the last page.
        @param start: the position of the first page.
        """
        self._fetch = fetch
        self._position = start
        self._items: deque[T] = deque()
        self._has_more = True
        self._is_fetching = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._items:
            if not self._has_more:
                raise StopAsyncIteration
            if self._is_fetching:
                raise RuntimeError("another task is waiting for this listing")
            self._is_fetching = True
            try:
                items, self._position = await self._fetch(self._position)
            finally:
                self._is_fetching = False
            if self._has_more:  # or else it was closed meanwhile
                self._items.extend(items)
                self._has_more = self._position is not None
        return self._items.popleft()

    async def aclose(self) -> None:
        """End the iteration."""
        self._has_more = False
        self._items.clear()


class BlockingListing(Generic[T]):
    """An iterator of the items of successive pages, for code that blocks."""

    def __init__(self, fetch: Callable[[deque[T]], object]) -> None:
        """@param fetch: appends the next items, or none after the last one."""
        self._fetch = fetch
        self._items: deque[T] = deque()
        self._has_more = True

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not self._items and self._has_more:
            self._fetch(self._items)
        if not self._items:
            self._has_more = False
            raise StopIteration
        return self._items.popleft()

    def close(self) -> None:
        """End the iteration."""
        self._has_more = False
        self._items.clear()


class ListMethod(
    Protocol[WithValues_co, MaybeValues_co, FoldedWithValues_co, FoldedMaybeValues_co]
):
    """The type of `Client.list`."""

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        keys_only: Literal[False] = False,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: None = None,
    ) -> WithValues_co: ...

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        keys_only: bool,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: None = None,
    ) -> MaybeValues_co: ...

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        keys_only: Literal[False] = False,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: Key,
    ) -> FoldedWithValues_co: ...

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        keys_only: bool,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: Key | None,
    ) -> FoldedMaybeValues_co: ...


class PagesMethod(Protocol[WithValues_co, MaybeValues_co]):
    """The type of `Client.pages`."""

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        page_keys: int = ...,
        keys_only: Literal[False] = False,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: Key | None = None,
    ) -> WithValues_co: ...

    @overload
    def __call__(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        page_keys: int = ...,
        keys_only: bool,
        stale: bool = False,
        revision: int | None = None,
        reverse: bool = False,
        delimiter: Key | None = None,
    ) -> MaybeValues_co: ...
