"""The values that an asyncio client keeps for each event loop."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack

from kvdb.client.aio.per_loop import MAX_STOPPED_LOOPS, PerLoop


def test_the_loops_that_a_program_leaves_open_are_bounded() -> None:
    values: PerLoop[object] = PerLoop()

    async def use() -> object:
        return values.here(object)

    with ExitStack() as stack:
        main = stack.enter_context(asyncio.Runner())
        first = main.run(use())
        for _ in range(2 * MAX_STOPPED_LOOPS):
            assert stack.enter_context(asyncio.Runner()).run(use()) is not first
        assert len(values.items()) == MAX_STOPPED_LOOPS + 1
        assert main.run(use()) is first
    assert values.items() == []
