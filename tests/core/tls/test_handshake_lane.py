"""Many simultaneous handshakes are spread over turns of the reactor."""

from kvdb.core.tls.secured import Secured
from kvdb.core.tls.transport import HANDSHAKE_SECONDS
from tests.common.herds import HERD, assert_spread, slow_down
from tests.core.tls.memory import Listening, carry, dialled, material
from tests.support.certificates import Authority


def test_handshakes_wait_for_their_turn_and_do_not_time_out_there(
    tmp_path, monkeypatch
):
    authority = Authority(tmp_path / "ca")
    found = material(authority.issue("localhost"), authority)
    listening = Listening(found)
    clock = listening.clock
    pairs = [
        (dialled(found, "localhost", clock), listening.accept()) for _ in range(HERD)
    ]
    with monkeypatch.context() as patch:
        calls = slow_down(patch, clock, Secured, "_shake_hands")
        for (_, wire), (server, _) in pairs:
            server.dataReceived(wire.value())
            wire.clear()
        waiting = pairs[len(calls) :]
        clock.rightNow += HANDSHAKE_SECONDS
        assert_spread(clock, calls)
    for client, server in waiting:
        carry(client, server)
        assert server[0].established
