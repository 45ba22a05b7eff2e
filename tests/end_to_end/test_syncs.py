"""Members that acknowledge writes before they are synced (--sync-interval)."""

from __future__ import annotations

from pathlib import Path

from kvdb.core.wal.unsynced import this_boot
from tests.support.processes import local_cluster

MORE = ("--sync-interval", "500", "--tick", "20")


def test_sync_interval_survives_kills_but_not_power_loss(tmp_path: Path) -> None:
    mark = tmp_path / "data" / "kvdb-1" / "log" / "unsynced"
    with local_cluster(tmp_path, 1, *MORE) as cluster:
        [one] = cluster.nodes.values()
        status = one.status()
        assert status["sync_interval"] == 0.5
        assert any("--sync-interval" in text for text in status["warnings"])
        assert mark.read_text() == this_boot()
        assert one.put("k", b"v").status == 204
        one.kill()
        one.start()
        one.wait_ready()
        assert one.get("k") == b"v"
        # A graceful stop syncs everything, and the next start succeeds.
        one.stop()
        assert not mark.exists()
        one.start()
        one.wait_ready()
        one.kill()
        mark.write_text("the boot before")
        one.start()
        assert one.wait() == 1
        assert (
            "while this member acknowledged writes before they were on disk" in one.log
        )
        assert "member replace" in one.log
        assert "Traceback" not in one.log
