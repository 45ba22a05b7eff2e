"""etcd's probes, on the client port and on the metrics listeners."""

import pytest
from twisted.internet.defer import Deferred

from kvdb.api.http.site import SPARE_CONNECTIONS
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.handlers.probes import CHECKS_BY_PATH
from kvdb.api.rest.monitoring import (
    MAX_MONITORING_CONNECTIONS,
    Monitoring,
    make_monitoring_site,
)
from kvdb.api.rest.server import make_site
from kvdb.client.network.addresses import key_path
from kvdb.core.health import Condition
from kvdb.core.store.commands import SetAlarm
from tests.core.node.health.conditions import force, settled
from tests.core.node.served import Served
from tests.support.local_database import Conversation


def serving(cluster, node, **settings):
    served = Served(cluster, node)
    served.site = make_site(node, cluster.clock, RestSettings(**settings))
    return served


def monitored(cluster, node):
    served = Served(cluster, node)
    monitoring = Monitoring(
        node,
        cluster.clock,
        lambda accept: (b"up 1\n", "text/plain"),
        lambda local, host: None,
        served.site.turns,
        served.site.limit_hits,
    )
    served.site = make_monitoring_site(monitoring)
    return served


def test_an_activated_alarm_fails_only_health(monkeypatch):
    cluster, node = settled(1)
    served = monitored(cluster, node)
    cluster.result(node.write(SetAlarm(1, True)))
    for query in ("", "?serializable=true", "?exclude=CORRUPT", "?exclude=nospace"):
        found = served.json(f"/health{query}")
        assert found == {"health": "false", "reason": "ALARM NOSPACE"}
    for target in ("/health?exclude=x&exclude=NOSPACE", "/livez", "/readyz"):
        assert served.status("GET", target) == 200
    force(monkeypatch, node, Condition.REPLAYING)
    cluster.run(0.5)
    assert served.status("GET", "/health?serializable=true") == 200


def test_released_clients_can_free_space_during_an_alarm():
    cluster, node = settled(1)
    cluster.result(node.write(SetAlarm(1, True)))
    agent = "User-Agent: kvdb-client/0.2.0\r\n"
    assert Served(cluster, node).status("GET", "/health", headers=agent) == 200


def test_an_outage_fails_readiness_and_not_liveness():
    cluster, _, node, _ = settled()
    cluster.isolate(node.raft.node_id)
    cluster.run(4)
    served = monitored(cluster, node)
    for target, status in {
        "/livez": 200,
        "/health?serializable=true": 200,
        "/readyz?exclude=linearizable_read": 200,
        "/health?serializable=false": 503,
        "/readyz": 503,
        "/readyz/linearizable_read?exclude=linearizable_read": 503,
    }.items():
        assert served.status("GET", target) == status, target
    assert "\n[-]linearizable_read failed: " in served.text("GET", "/readyz")


def test_slow_reads_fail_health_and_not_readiness(monkeypatch):
    served = monitored(*settled(1))
    monkeypatch.setattr(
        "kvdb.api.rest.handlers.probes.barrier_of", lambda *_, **__: Deferred()
    )
    assert served.status("GET", "/readyz") == 200
    assert served.json("/health")["reason"] == "timed out waiting for a quorum"


def test_the_report_lists_the_checks_that_ran():
    served = monitored(*settled(1))
    assert served.text("GET", "/readyz") == "ok\n"
    assert served.text("GET", "/livez?verbose") == "[+]serializable_read ok\nok\n"
    assert served.text("GET", "/readyz?verbose&exclude=linearizable_read") == (
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\nok\n"
    )


def test_a_metrics_listener_serves_nothing_else():
    served = monitored(*settled(1))
    assert served.text("GET", "/metrics") == "up 1\n"
    for path in ("/k", "/", "/_/kv/k", "/_/status", "/version", "/readyz/x", "/livez/"):
        assert served.status("GET", path) == 404, path
    assert served.status("POST", "/v3/kv/range") == 404
    assert served.status("DELETE", "/health") == 405
    assert served.status("PUT", "/k", b"w") == 413


def test_idle_connections_are_bounded_and_keep_no_probe_out():
    served = monitored(*settled(1))
    most = MAX_MONITORING_CONNECTIONS + SPARE_CONNECTIONS
    idle = [Conversation(served.site) for _ in range(most + 5)]
    assert len(served.site.open) == most
    assert served.status("GET", "/livez") == 200
    for talk in idle:
        talk.hang_up()


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_on_the_client_port_they_are_keys_unless_configured(has_fast_path):
    cluster, node = settled(1)
    keys = serving(cluster, node, has_fast_path=has_fast_path)
    probes = serving(cluster, node, has_fast_path=has_fast_path, has_probes=True)
    for path in map(bytes.decode, CHECKS_BY_PATH):
        assert keys.status("PUT", path, b"value") == 204
        assert keys.text("GET", path) == "value"
        assert probes.text("GET", path) == "ok\n"
        assert probes.text("GET", path.replace("z", "%7A")) == "ok\n"
        assert probes.status("PUT", path, b"other") == 409
        assert probes.status("DELETE", path) == 405
        assert probes.text("GET", key_path(path)) == "value"
    assert probes.status("PUT", "/readyz/mine", b"value") == 204
