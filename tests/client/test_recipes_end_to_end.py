"""
All recipes side by side on real members, through one fault after another.

A slow machine may cost a recipe its lease at any time, so the test of faults waits for
each recipe to work again, and does not require that nothing else has happened.
"""

from __future__ import annotations

import collections
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvdb.client import ClientError, OutcomeUnknown, Unavailable, txn
from kvdb.client.sync import Client
from tests.support.processes import PATIENCE, local_cluster, until

pytestmark = pytest.mark.slow

TTL = 4


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with local_cluster(tmp_path_factory.mktemp("recipes"), 3) as cluster:
        yield cluster


def connect(cluster, timeout=PATIENCE):
    return Client([node.url for node in cluster.nodes.values()], timeout=timeout)


def test_a_thousand_jobs_on_eight_workers_run_once_each(cluster):
    runs = []

    def work(client):
        for job in client.queue("/thousand", ttl=int(PATIENCE)):
            with job:
                runs.append(job.value)

    jobs = [b"%d" % number for number in range(1000)]
    with ThreadPoolExecutor(12) as pool, contextlib.ExitStack() as clients:
        workers = [
            pool.submit(work, clients.enter_context(connect(cluster))) for _ in range(8)
        ]
        queue = clients.enter_context(connect(cluster)).queue("/thousand")
        assert len(set(pool.map(queue.put, jobs))) == 1000
        until(lambda: len(runs) >= 1000 and queue.count() == 0, "all are done", 300)
    assert [worker.result() for worker in workers] == [None] * 8
    assert collections.Counter(runs) == collections.Counter(jobs)


class Application:
    """One of each recipe, with what the recipes have reported."""

    def __init__(self, cluster, stack):
        self.pool = stack.enter_context(ThreadPoolExecutor(8))
        self.operator = stack.enter_context(connect(cluster))
        self.client = stack.enter_context(connect(cluster, timeout=TTL))
        self.is_over = threading.Event()
        stack.callback(self.is_over.set)
        self.snapshots, self.leaderships, self.places, self.jobs = [], [], [], []
        self.turn = self.total = 0
        self.may_finish = threading.Event()
        stack.callback(self.may_finish.set)
        self.mapping = self.operator.watched_mapping(
            "/app/db/", decode=int, on_change=self.on_change
        ).start()
        # A callback that blocks until the end must hold up no other recipe.
        self.operator.watched_mapping(
            "/app/db/", on_change=lambda _: self.is_over.wait()
        ).start()
        self.registration = self.operator.registration("/app/me", "1", ttl=TTL).start()
        self.queue = self.operator.queue("/app/jobs")
        self.holders = [self.pool.submit(self.hold) for _ in range(3)]
        self.loops = [
            self.pool.submit(self.work),
            *(
                self.pool.submit(self.client.lead, "/app/leader", self.lead, ttl=TTL)
                for _ in range(2)
            ),
        ]

    def on_change(self, change):
        self.snapshots.append(change.after)
        self.operator.get("/app/me", default=None)  # a callback may use the client

    def lead(self, leadership):
        self.leaderships.append(leadership)
        leadership.wait()

    def hold(self):
        while not self.is_over.is_set():
            place = self.client.semaphore("/app/places", 2, ttl=TTL)
            with contextlib.suppress(ClientError):
                if place.acquire(timeout=1):
                    self.places.append(place)
                    while place.is_held and not self.is_over.wait(0.05):
                        pass
                    place.release()

    def work(self):
        for job in self.client.queue("/app/jobs", ttl=TTL):
            with job:
                self.jobs.append(job)
                self.may_finish.wait()

    def held(self):
        """The leadership, the places in the semaphore and the job that are held now."""
        things = (*self.leaderships, *self.places, *self.jobs)
        return [thing for thing in things if thing.is_held]

    def begin_job(self):
        self.may_finish.clear()
        job = self.queue.put("slow")
        until(lambda: self.jobs and self.jobs[-1].id == job, "the job has begun")

    def add(self):
        """Add 1 to the counter exactly once, whatever fails meanwhile."""
        counter, unknown = self.client.counter("/app/count"), None
        while not self.is_over.is_set():
            try:
                return counter.add(retry_of=unknown)
            except OutcomeUnknown as error:
                unknown = error
            except Unavailable:
                pass
        return None

    def check(self, adding):
        """Wait until each recipe works; `adding` is the addition during the fault."""
        operator = self.operator
        self.turn += 1
        self.total += 1
        assert adding.result(PATIENCE) == self.total
        operator.txn([], [txn.Put(f"/app/db/{key}", str(self.turn)) for key in "ab"])
        wanted = {"a": self.turn, "b": self.turn}
        until(
            lambda: self.mapping == wanted == self.snapshots[-1], "the mapping follows"
        )
        assert all(one.get("a") == one.get("b") for one in self.snapshots)
        until(
            lambda: self.registration.is_registered and operator.count("/app/me"),
            "the key is registered",
        )

        def holders(things, prefix):
            keys = {entry.key for entry in operator.list(prefix)}
            return sum(one.is_held and one.key in keys for one in things)

        until(lambda: holders(self.leaderships, "/app/leader/") == 1, "one leads")
        until(lambda: operator.count("/app/leader/") == 2, "the other campaigns")
        until(lambda: holders(self.places, "/app/places/") == 2, "two hold places")
        self.may_finish.set()
        self.queue.put("quick")
        until(lambda: self.queue.count() == 0, "the jobs are done")
        assert not any(loop.done() for loop in (*self.loops, *self.holders))
        self.begin_job()


def test_every_recipe_recovers_from_every_fault(cluster):
    with contextlib.ExitStack() as stack:
        app = Application(cluster, stack)
        operator = app.operator
        app.check(app.pool.submit(app.add))

        # The cluster's leader is killed.
        killed = cluster.leader()
        lagging = stack.enter_context(Client(killed.url, timeout=PATIENCE))
        behind = lagging.watched_mapping("/app/db/", decode=int).start()
        adding = app.pool.submit(app.add)
        killed.kill()
        app.check(adding)

        # A compaction discards changes that the killed member's mapping has missed.
        operator.compact(operator.put("/other", ""))
        killed.start()
        killed.wait_ready()
        app.check(app.pool.submit(app.add))
        until(lambda: behind == app.mapping, "the lagging mapping has caught up")

        # An outage lasts until every lease is lost.
        adding = app.pool.submit(app.add)
        for node in cluster.nodes.values():
            node.kill()
        until(lambda: not app.held(), "nothing is held")
        until(lambda: not app.registration.is_registered, "the registration is lost")
        until(lambda: app.mapping.staleness > TTL, "the mapping is stale")
        assert app.mapping == {"a": app.turn, "b": app.turn}
        assert not app.mapping.is_connected
        cluster.start()
        app.check(adding)

        # An operator deletes the keys of all recipes.
        held = app.held()
        operator.delete_prefix("/app/")
        until(lambda: not any(one.is_held for one in held), "the holders have noticed")
        until(lambda: not app.mapping, "the mapping is empty")
        app.total = 0
        app.check(app.pool.submit(app.add))

        app.may_finish.set()
        app.is_over.set()
        for holder in app.holders:
            holder.result(PATIENCE)
    assert [loop.result() for loop in app.loops] == [None] * 3
