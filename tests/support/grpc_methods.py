"""Methods of etcd's API, as grpcio calls them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvdb.api.etcd.messages import METHODS


def method(channel: Any, name: str) -> Any:
    """
    @param channel: a `grpc.Channel` or a `grpc.aio.Channel`.
    @param name: as in `METHODS`.
    """
    one = METHODS[name]
    sends = "stream" if one.client_streaming else "unary"
    makes: Callable[..., Any] = getattr(
        channel, f"{sends}_{'stream' if one.server_streaming else 'unary'}"
    )
    return makes(
        "/" + name,
        request_serializer=one.request.SerializeToString,
        response_deserializer=one.response.FromString,
    )
