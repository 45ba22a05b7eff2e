"""
A web application with several gunicorn workers, of which one runs APScheduler.

A scheduler in every worker would run each job once for each worker.  Here the workers
hold an election, and only the leader starts its scheduler.  This file is both the
application and gunicorn's configuration.  Install `gunicorn` and `APScheduler<4`, and
run this in `examples/`::

    gunicorn --config one_scheduler.py one_scheduler:app
    curl http://127.0.0.1:8000/

Kill the worker that sends the reports, and another one takes over after about
`TAKEOVER_SECONDS`.  Jobs that are due in between are skipped.  A job is not interrupted
when its worker loses the leadership.  If two runs must never overlap, fence its writes
with `leadership.key` and `leadership.revision`.

gunicorn's master process embeds a kvdb member.  To have one scheduler among several
machines, set `KVDB_ENDPOINTS` on each of them to the members of one cluster instead.
"""

import os
from collections.abc import Callable
from functools import cache
from threading import Event, Lock, Thread

from apscheduler.schedulers.background import BackgroundScheduler  # type: ignore
from gunicorn.workers.base import Worker  # type: ignore

import kvdb
from kvdb.client.sync import Client, Leadership

TAKEOVER_SECONDS = 5

workers = 3  # a setting of gunicorn

exiting = Event()
scheduling = Lock()  # held while this worker's scheduler runs


@cache
def store() -> Client:
    """Return this worker's client, which is created on first use."""
    return Client()


def app(environ: object, start_response: Callable[..., object]) -> list[bytes]:
    """Say how many reports have been sent.  Any WSGI application can take its place."""
    sent = store().counter("/reports-sent").get()
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{sent} reports\n".encode()]


def send_report() -> None:
    """Do the periodic work."""
    number = store().counter("/reports-sent").add()
    print(f"report {number} was sent by worker {os.getpid()}", flush=True)


def run_scheduler(leadership: Leadership) -> None:
    """Run a scheduler until this worker stops leading or exits."""
    scheduler = BackgroundScheduler()
    # Unlike an interval, a cron trigger does not start over with each new leader.
    scheduler.add_job(send_report, "cron", second="*")
    with scheduling:
        scheduler.start()
        try:
            while leadership.is_held and not exiting.is_set():
                leadership.wait(0.5)  # wakes up at once when the leadership ends
        finally:
            scheduler.shutdown()  # waits for the jobs that are running


def on_starting(server: object) -> None:
    """Start a member in gunicorn's master process, unless there is a cluster."""
    if "KVDB_ENDPOINTS" not in os.environ:
        os.environ["KVDB_ENDPOINTS"] = kvdb.embed.start("data/").url


def post_worker_init(worker: Worker) -> None:
    """Campaign in a thread of each worker.  A thread would not survive the fork."""
    Thread(
        target=store().lead,
        args=("/scheduler", run_scheduler),
        kwargs={"value": str(os.getpid()), "ttl": TAKEOVER_SECONDS},
        daemon=True,
    ).start()


def worker_exit(server: object, worker: Worker) -> None:
    """Let running jobs finish, and then leave the election."""
    if worker.pid != os.getpid():
        return  # the master calls this too, for a worker that has vanished
    exiting.set()
    with scheduling:
        pass
    store().close()
