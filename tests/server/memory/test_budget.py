"""The sizes that a member derives from its memory."""

import json
from itertools import pairwise

from kvdb.common.large_reads import PERMIT_BYTES
from kvdb.core.telemetry.limits import Limit
from kvdb.server import preflight
from kvdb.server.config.options import Options
from kvdb.server.memory import budget
from kvdb.server.memory.budget import MIB, OPTION, PARTS, MemoryBudget
from tests.server.nodes import Nodes
from tests.support.timeouts import timed


def test_sizes_grow_with_the_memory_up_to_the_usual_ones():
    for part in PARTS:
        sizes = [MemoryBudget(mib, OPTION).size_of(part) for mib in range(1, 2000)]
        assert all(0 < small <= large for small, large in pairwise(sizes))
        assert sizes[budget.SMALL_MIB - 1] == part.small
        assert sizes[-1] == MemoryBudget().size_of(part) == part.usual


def test_no_pool_is_smaller_than_the_largest_request():
    options = Options({})
    options.parseOptions(["--memory=128", "--max-request-bytes=15MiB"])
    memory = options.settings().memory
    assert all(memory.size_of(part) >= 20 * MIB for part in PARTS if part.is_pool)


async def started(directory, *options):
    """Return a member's status, and the sizes of its caches and pools."""
    nodes = Nodes(directory, 1)
    try:
        service = nodes.start(1, *options)
        await nodes.ready(1)
        status = json.loads((await nodes.ask("GET", 1, "/_/status"))[1])
        node, site = service.node_service.node, service.http.site
        large_reads = site.turns.large_reads
        caches = {
            budget.WRITE_BUFFER: node.store.engine.memory.write_buffer,
            budget.ENGINE_CACHE: node.store.engine.memory.cache,
            budget.RANGE_CACHE: node.store._keys.index.cache.max_bytes,
            budget.REVISION_CACHE: node.watches.large_revisions.max_cached_bytes,
        }
        pools = {
            budget.BODIES: site.intake.max_bytes,
            budget.HTTP2_REQUESTS: site.http2.max_held_bytes,
            budget.QUEUED_WRITES: node.pump.proposals.max_queued_bytes,
            budget.UNCOMMITTED: node.settings.max_uncommitted_bytes,
            budget.RANGES: large_reads.max_permits * PERMIT_BYTES,
            budget.SORTING: status["pools"][Limit.SORT_MEMORY.label]["limit"],
            budget.RESPONSES: large_reads.room_bytes,
            budget.UNSENT: site.unsent.max_bytes,
        }
        return status, caches, pools
    finally:
        await nodes.end()


@timed
async def test_the_option_sizes_everything(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight, "memory_limit", lambda: (256 * MIB, "/memory.max"))
    status, caches, pools = await started(tmp_path, "--memory=256")
    assert (status["memory_mib"], status["memory_source"]) == (256, "--memory")
    assert caches | pools == {part: part.small for part in caches | pools}
    assert not any("MiB of memory" in warning for warning in status["warnings"])


@timed
async def test_the_caches_follow_a_limit_below_the_option(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight, "memory_limit", lambda: (200 * MIB, "/memory.max"))
    status, caches, pools = await started(tmp_path, "--memory=256")
    assert (status["memory_mib"], status["memory_source"]) == (200, "/memory.max")
    assert all(size < part.small for part, size in caches.items())
    assert pools == {part: part.small for part in pools}
    assert "--memory 256 is in MiB, and exceeds the 200 MiB" in str(status["warnings"])


@timed
async def test_a_figure_in_bytes_exceeds_the_machine(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight, "memory_limit", lambda: None)
    status, _, _ = await started(tmp_path, f"--memory={256 * MIB}")
    assert status["memory_source"] == "the machine"
    assert f"--memory {256 * MIB} is in MiB" in str(status["warnings"])


@timed
async def test_a_detected_limit_shrinks_no_pool(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight, "memory_limit", lambda: (150 * MIB, "/memory.max"))
    status, caches, pools = await started(tmp_path)
    assert (status["memory_mib"], status["memory_source"]) == (150, "/memory.max")
    assert all(size < part.small for part, size in caches.items())
    assert pools == {part: part.usual for part in pools}
    assert any("only 150 MiB of memory" in warning for warning in status["warnings"])


@timed
async def test_writes_go_on_after_one_that_is_larger_than_all_write_buffers(tmp_path):
    nodes = Nodes(tmp_path, 1)
    try:
        nodes.start(1, "--memory=128", "--max-value-bytes=8MiB", "--request-timeout=30")
        await nodes.ready(1)
        assert (await nodes.ask("PUT", 1, "/large", bytes(8 * MIB)))[0] == 204
        engine = nodes.running[1].node_service.node.store.engine
        await nodes.until(lambda: not engine.backlog)
        assert (await nodes.ask("PUT", 1, "/small", b"value"))[0] == 204
    finally:
        await nodes.end()
