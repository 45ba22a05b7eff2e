"""
What Patroni does with etcd, through its own class `Etcd3`: members, the race for the
leader key, the lease of a leader that died, watches, and changes that compare versions.

    python -m tests.judges.patroni_smoke PORT[,PORT...]

It runs in an environment that has Patroni.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from patroni.dcs import get_dcs

from tests.judges.checks import Checks
from tests.support.processes import until

TTL: Final = 6
"""Of the leases, in seconds."""


def store_of(name: str, ports: str) -> Any:
    """What the Patroni of one PostgreSQL server uses."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports.split(","))
    return get_dcs(
        {
            "scope": "smoke",
            "namespace": "/service/",
            "name": name,
            "ttl": TTL,
            "loop_wait": 1,
            "retry_timeout": 5,
            "etcd3": {"hosts": hosts},
        }
    )


def smoke(ports: str) -> Checks:
    """Run the checks."""
    checks = Checks()
    check = checks.check
    one, two = store_of("one", ports), store_of("two", ports)

    def sees(name: str, store: Any, holds: Callable[[Any], object]) -> None:
        """Check what a store shows: it reads from a copy, which a watch updates."""
        try:
            until(lambda: holds(store.get_cluster()), name, 10)
        except AssertionError:
            check(name, False, store.get_cluster())
        else:
            check(name, True)

    check("initialize", one.initialize(True, "system"))
    check("initialize once", not two.initialize(True, "other"))
    check("the first member's key", one.touch_member({"state": "running"}))
    check("the second member's key", two.touch_member({"state": "running"}))
    sees("both are members", one, lambda seen: len(seen.members) == 2)

    check("set the configuration", one.set_config_value('{"ttl": 6}'))
    sees("the other sees it", two, lambda seen: seen.config)
    version = two.get_cluster().config.modify_version
    check("change it by version", two.set_config_value('{"ttl": 7}', version))
    check("an old version fails", not one.set_config_value('{"ttl": 8}', version))
    sees("it is as changed", one, lambda seen: seen.config.data == {"ttl": 7})

    check("acquire the leader key", one.attempt_to_acquire_leader())
    check("only one does", not two.attempt_to_acquire_leader())
    sees("the other sees the leader", two, lambda seen: seen.leader_name == "one")
    sees("the leader sees itself", one, lambda seen: seen.leader_name == "one")
    check("refresh the key", one.update_leader(one.get_cluster(), 1234))
    sees("the position is seen", two, lambda seen: seen.status.last_lsn == 1234)

    sync = one.set_sync_state_value('{"leader": "one"}')
    check("set the synchronous state", sync)
    check("change it", one.set_sync_state_value('{"leader": "two"}', sync))
    check("not twice", not one.set_sync_state_value('{"leader": "one"}', sync))
    check("request a failover", two.manual_failover("one", "two"))
    sees("the leader sees that", one, lambda seen: seen.failover)

    two.event.clear()
    leader = one.get_cluster().leader
    timer = threading.Timer(0.5, one.delete_leader, [leader])
    began = time.monotonic()
    timer.start()
    woken = two.watch(None, 10)
    waited = time.monotonic() - began
    timer.join()
    check("a watch wakes the other", woken and waited < 8, (woken, waited))
    sees("there is no leader", two, lambda seen: seen.is_unlocked())

    check("acquire it again", one.attempt_to_acquire_leader())
    acquired = time.monotonic()  # and never refreshed: this leader has died

    def acquire() -> bool:
        two.touch_member({"state": "running"})
        return bool(two.attempt_to_acquire_leader())

    until(acquire, "the lease ends", 5 * TTL)
    waited = time.monotonic() - acquired
    # The lease was refreshed up to `loop_wait` before.
    check("a dead leader's lease ends, not early", waited > TTL - 1.5, waited)
    check("delete everything", two.delete_cluster())
    return checks


if __name__ == "__main__":
    found = smoke(sys.argv[1])
    for name, what in found.failed.items():
        print(f"FAILED {name} - {what}")
    print(f"{len(found.passed)} passed, {len(found.failed)} failed")
    sys.stdout.flush()
    raise SystemExit(bool(found.failed))
