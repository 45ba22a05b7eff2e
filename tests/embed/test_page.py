"""The code of docs/guides/embedding.md, run as the page says."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.embed.applications import after, application
from tests.support import ROOT
from tests.support.host import has_ended
from tests.support.pages import python_blocks
from tests.support.processes import PATIENCE, ask, free_ports, until

pytestmark = pytest.mark.slow

PAGE = "embedding.md"


def test_the_first_program(tmp_path):
    with application(tmp_path, "-c", python_blocks(PAGE)[0]) as process:
        output, _ = process.communicate(timeout=PATIENCE)
    assert process.returncode == 0, output
    assert "b'hello'\nhttp://127.0.0.1:" in output


def test_three_copies_start_one_after_another(tmp_path):
    [code] = python_blocks(PAGE, "A cluster of three applications")
    peers = ",".join(f"http://127.0.0.1:{port}" for port in free_ports(3))
    with contextlib.ExitStack() as stack:
        copies = []
        for number in "123":
            variables = {"DATA_DIR": number, "MEMBER_ID": number, "PEER_URLS": peers}
            copies.append(
                stack.enter_context(application(tmp_path, "-c", code, **variables))
            )
            url = after(copies[-1], "listening at ")
        for copy in copies:
            after(copy, "ready")
        until(lambda: ask("GET", f"{url}/copies/1").body == b"ready", "the first's key")
        for copy in copies:
            output, _ = copy.communicate("\n", PATIENCE)
            assert copy.returncode == 0, output


def test_fastapi(tmp_path):
    pytest.importorskip("fastapi")
    [code] = python_blocks(PAGE, "FastAPI")
    code += """
from fastapi.testclient import TestClient
with TestClient(app) as web:
    web.put("/greeting", params={"text": "hello"})
    print("greeting:", web.get("/greeting").json())
"""
    with application(tmp_path, "-c", code) as process:
        assert after(process, "greeting: ") == "hello"
        assert process.wait(PATIENCE) == 0


WSGI = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
import views
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],  # as in a new project
)
urlpatterns = [path("", views.greeting)]
application = get_wsgi_application()
"""


def member_of(pid):
    """The id of the member's process among the children of process `pid`."""
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parent = (directory / "stat").read_text().rpartition(") ")[2].split()[1]
            command = (directory / "cmdline").read_bytes()
            if int(parent) == pid and b"kvdb.embed.child" in command:
                return int(directory.name)
    raise AssertionError(f"process {pid} has no member")


def test_django_under_gunicorn(tmp_path):
    pytest.importorskip("django")
    pytest.importorskip("gunicorn")
    config, views = python_blocks(PAGE, "Django under gunicorn")
    (tmp_path / "gunicorn.conf.py").write_text(config)
    (tmp_path / "views.py").write_text(views)
    (tmp_path / "wsgi.py").write_text(WSGI)
    command = ["-m", "gunicorn", "--preload", "--bind=127.0.0.1:0", "wsgi"]
    home = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with application(tmp_path, *command, **home) as master:
        url = after(master, "Listening at: ").split()[0]
        assert ask("PUT", url, b"hello").body == b"hello"
        member = member_of(master.pid)
        master.send_signal(signal.SIGHUP)
        for _ in range(3):
            after(master, "Worker exiting")
        assert ask("GET", url).body == b"hello"
        assert member_of(master.pid) == member
        master.terminate()
        assert master.wait(PATIENCE) == 0
        assert has_ended(member)


def test_one_scheduler_among_several_workers(tmp_path):
    pytest.importorskip("apscheduler")
    pytest.importorskip("gunicorn")
    shutil.copy(ROOT / "examples/one_scheduler.py", tmp_path)
    command = ["-m", "gunicorn", "--config", "one_scheduler.py", "--bind=127.0.0.1:0"]
    home = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with application(tmp_path, *command, "one_scheduler:app", **home) as master:
        url = after(master, "Listening at: ").split()[0]

        def sender():
            return int(after(master, "was sent by worker "))

        leader = sender()
        for number in (signal.SIGKILL, signal.SIGTERM):
            assert [sender(), sender()] == [leader, leader]
            os.kill(leader, number)
            while (successor := sender()) == leader:
                pass
            leader = successor
        assert int(ask("GET", url).body.split()[0]) >= 7
        master.terminate()
        output, _ = master.communicate(timeout=PATIENCE)
    assert master.returncode == 0 and "Traceback" not in output, output


def test_twisted(tmp_path):
    shutil.copy(ROOT / "examples/embedded.tac", tmp_path)
    twistd = "from twisted.scripts.twistd import run; run()"
    with application(tmp_path, "-c", twistd, "-ny", "embedded.tac") as process:
        url = after(process, "stored the greeting at ")
        assert ask("GET", f"{url}/greeting").body == b"hello"
        process.terminate()
        output, _ = process.communicate(timeout=PATIENCE)
    assert "Server Shut Down" in output and "Traceback" not in output, output
