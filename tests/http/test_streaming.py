"""What all streaming responses have in common."""

from __future__ import annotations

from typing import NoReturn

from twisted.internet.task import Clock

from kvdb.http.streaming import StreamingResponse


def never_called(*_: object) -> NoReturn:
    raise AssertionError("the response is not sent")


def test_every_stream_turns_off_the_buffering_of_proxies() -> None:
    given = {b"content-type": b"application/json"}
    response = StreamingResponse(given, Clock(), never_called, never_called)
    assert response.headers == {**given, b"x-accel-buffering": b"no"}
