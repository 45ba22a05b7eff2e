"""Members warn when they differ in an option that should be equal."""

from tests.server.nodes import Nodes
from tests.support.timeouts import timed


@timed
async def test_differing_options_are_named_and_equivalent_ones_are_not(tmp_path):
    nodes = Nodes(tmp_path, 2)
    try:
        origins = "--allowed-origins=https://{},https://{}".format
        nodes.start(
            1, f"--audit-log={tmp_path}/1.log", origins("a", "b"), "--history=1h"
        )
        nodes.start(
            2,
            f"--audit-log={tmp_path}/2.log",
            origins("b", "a"),
            "--history=60m",
            "--token-ttl=5m",
        )
        await nodes.elect()
        for member in (1, 2):
            node = nodes.running[member].node_service.node
            await nodes.until(lambda n=node, m=member: n.reports.latest(3 - m))
            assert [one for one in node.status().warnings if "be the same" in one] == [
                "--token-ttl should be the same on all members, but member 1 has one"
                " setting; member 2 has another"
            ]
    finally:
        await nodes.end()
