"""What `kvdb etcd` tells systemd while it is not ready."""

from types import SimpleNamespace

from twisted.internet.task import Clock

from kvdb.server import systemd
from kvdb.server.etcd_command.service import Announcer


def test_the_start_is_extended_only_while_a_snapshot_makes_progress(monkeypatch):
    clock, sent = Clock(), []
    monkeypatch.setattr(systemd, "notify", sent.append)
    transfers = SimpleNamespace(receiving=None)
    member = SimpleNamespace(
        node=None, peer_url="http://h:1", peers=SimpleNamespace(transfers=transfers)
    )
    announcer = Announcer(clock, member, has_peer_tls=False)
    announcer.startService()
    clock.pump([0.25] * 8)
    assert sent == []
    transfers.receiving = SimpleNamespace(bytes_received=0)
    for _ in range(12):
        transfers.receiving.bytes_received += 1000
        clock.advance(0.25)
    assert sent == ["EXTEND_TIMEOUT_USEC=90000000"] * 3
    clock.pump([0.25] * 40)
    assert len(sent) == 4, "only the last bytes count"
    announcer.stopService()
