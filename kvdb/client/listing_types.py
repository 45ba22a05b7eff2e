"""
The overloaded types of `list` and `pages` for the asyncio and blocking clients.

Those clients derive their methods with a `ParamSpec`, which would keep only one
overload.  In each protocol, the first type parameter is the result of a listing with
values, and the second is the result of a listing that may have only keys.  `list` has
two more, for the same listings with a delimiter.
"""

from __future__ import annotations

from typing import Literal, Protocol, TypeVar, overload

from kvdb.client.network.addresses import Key

WithValues_co = TypeVar("WithValues_co", covariant=True)
MaybeValues_co = TypeVar("MaybeValues_co", covariant=True)
FoldedWithValues_co = TypeVar("FoldedWithValues_co", covariant=True)
FoldedMaybeValues_co = TypeVar("FoldedMaybeValues_co", covariant=True)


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
