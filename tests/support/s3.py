"""A real S3 server on loopback (`rclone serve s3`), which tests can stop and start."""

import os
import re
import shutil
import subprocess
import time

import pytest

BUCKET = "backups"
KEY_ID = "dummy-key-id"
SECRET = "dummy-secret-key"


def set_aws_variables(monkeypatch, variables):
    """Replace all AWS_* variables, so that no real account or endpoint is used."""
    for name in list(os.environ):
        if name.startswith("AWS_"):
            monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


class S3Server:
    """
    Serves one bucket from a directory under `place`, for the time of a `with` block.
    The test is skipped if rclone is not installed.
    """

    def __init__(self, place):
        self.root = place / "s3"
        self.bucket = self.root / BUCKET
        self.port = 0
        self._log = place / "rclone.log"
        self._process = None

    def __enter__(self):
        if shutil.which("rclone") is None:
            pytest.skip("rclone is not installed")
        self.bucket.mkdir(parents=True)
        self.start()
        return self

    def __exit__(self, *error):
        self.stop()

    def url(self, prefix="kvdb"):
        return f"s3://{BUCKET}/{prefix}"

    @property
    def environ(self):
        """
        The variables that lead a client to this server.  With explicit credentials, a
        client does not ask a cloud's metadata service for any.
        """
        endpoint = f"http://127.0.0.1:{self.port}"
        return {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ENDPOINT_URL_S3": endpoint,
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "us-east-1",
        }

    def start(self):
        """Start the server, on its earlier port if it has run before."""
        command = ["rclone", "serve", "s3", str(self.root), "--config", os.devnull]
        command += ["--addr", f"127.0.0.1:{self.port}"]
        command += ["--auth-key", f"{KEY_ID},{SECRET}"]
        command += ["--cache-dir", str(self.root.with_name("rclone-cache"))]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        deadline = time.monotonic() + 60
        while not (found := re.search(r"127.0.0.1:(\d+)/", self._log.read_text())):
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.stop()
                raise AssertionError(f"rclone did not start: {self._log.read_text()}")
            time.sleep(0.02)
        self.port = int(found[1])

    def stop(self):
        """Kill the server.  Its objects stay."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
