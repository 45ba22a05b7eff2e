"""TLS files: valid, invalid and reloaded."""

from __future__ import annotations

import ssl
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from twisted.internet.task import Clock

from kvdb.core.tls.files import Material, day, load
from kvdb.core.tls.reload import (
    MAX_FILE_BYTES,
    RELOAD_SECONDS,
    InvalidFile,
    RealFiles,
    Reloadable,
    ReloadService,
    read_file,
)
from kvdb.core.tls.settings import TLSFiles
from tests.core.tls.memory_files import Files
from tests.support import ROOT
from tests.support.certificates import DAY, NOW, Authority, Pair
from tests.support.processes import PATIENCE


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca")


def named(pair: Pair, ca: str | None = None, prefix: str = "") -> TLSFiles:
    return TLSFiles(
        prefix=prefix, cert=pair.cert, key=pair.key, ca=ca, client_cert_auth=False
    )


def test_valid_files(authority: Authority) -> None:
    pair = authority.issue("a", ends=9 * DAY)
    found = load(RealFiles(), named(pair, authority.path))
    assert found.expires == pytest.approx((NOW + 9 * DAY).timestamp(), abs=1)
    assert day(found.expires) == f"{NOW + 9 * DAY:%Y-%m-%d %H:%M} UTC"
    alone = load(RealFiles(), named(authority.issue("a", ends=200 * DAY)))
    assert alone.expires > found.expires


@pytest.mark.parametrize(
    ("life", "left", "warns"),
    [(365, 61, False), (365, 59, True), (90, 29, False), (90, 22, True), (7, -1, True)],
)
def test_the_notice_of_an_expiry(authority, life, left, warns) -> None:
    pair = authority.issue("a", begins=(left - life) * DAY, ends=left * DAY)
    found = load(RealFiles(), named(pair))
    expiry = found.imminent_expiry(NOW.timestamp(), 60 * 86400)
    assert expiry == (found.expires if warns else None)


def test_an_expired_ca_counts_only_if_it_is_needed(tmp_path: Path) -> None:
    old = Authority(tmp_path / "old", ends=-DAY)
    new = Authority(tmp_path / "new")
    renewed = Authority(tmp_path / "renewed", key=old.key)
    soon = Authority(tmp_path / "soon", "clients", ends=5 * DAY)

    def days(signer: Authority, *trusted: Authority, after: int = 0) -> int:
        bundle = tmp_path / "bundle.pem"
        bundle.write_text("".join(Path(one.path).read_text() for one in trusted))
        found = load(RealFiles(), named(signer.issue("a"), str(bundle)))
        expiry = found.next_expiry((NOW + after * DAY).timestamp())
        return round((expiry - NOW.timestamp()) / 86400)

    assert days(new, old, new) == days(old, old, renewed) == 50
    assert days(old, old, new) == days(new, old) == -1
    assert days(new, new, soon) == 5
    assert days(new, new, soon, after=6) == 50


def test_invalid_files(authority: Authority, tmp_path: Path) -> None:
    """The error is one line, with the option and the file."""
    good, other = authority.issue("a"), authority.issue("b")
    junk, locked = tmp_path / "junk", tmp_path / "locked"
    junk.write_bytes(b"-----BEGIN NOTHING-----\n")
    key = serialization.load_pem_private_key(Path(good.key).read_bytes(), None)
    locked.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"x"),
        )
    )
    missing = str(tmp_path / "missing")
    for cert, key_path, ca, reason in (
        (missing, good.key, None, "--peer-cert-file: "),
        (missing, good.key, None, "cannot be read (No such file or directory)"),
        (str(tmp_path), good.key, None, "cannot be read (Is a directory)"),
        (str(junk), good.key, None, "has no certificate in PEM format"),
        (good.key, good.key, None, "has no certificate in PEM format"),
        (good.cert, missing, None, "--peer-key-file: "),
        (good.cert, str(junk), None, "has no private key in PEM format"),
        (good.cert, good.cert, None, "has no private key in PEM format"),
        (good.cert, str(locked), None, "without a passphrase"),
        (good.cert, other.key, None, "is not the key of the certificate in"),
        (good.cert, good.key, str(junk), "--peer-trusted-ca-file: "),
    ):
        with pytest.raises(InvalidFile) as caught:
            load(RealFiles(), named(Pair(cert, key_path), ca, "peer-"))
        assert reason in str(caught.value)
        assert "\n" not in str(caught.value)


def test_oversized_file(tmp_path: Path) -> None:
    path = tmp_path / "long"
    path.write_bytes(bytes(MAX_FILE_BYTES))
    assert len(read_file(RealFiles(), str(path), "--x")) == MAX_FILE_BYTES
    path.write_bytes(bytes(MAX_FILE_BYTES + 1))
    with pytest.raises(InvalidFile, match="is longer than"):
        read_file(RealFiles(), str(path), "--x")


class Number:
    """A reloaded file that contains a number."""

    def __init__(self) -> None:
        self.files = Files()
        self.files.put("n", b"1")
        self.reads = 0
        self.told: list[int] = []
        self.reloaded: Reloadable[Any] = Reloadable(
            "the number", ["n"], self.files, self._load
        )
        self.reloaded.changed = self.told.append
        self.clock = Clock()
        self.service = ReloadService(self.clock, [self.reloaded])

    def _load(self) -> int:
        self.reads += 1
        data = read_file(self.files, "n", "--number")
        if not data.isdigit():
            raise InvalidFile(f"--number: {data!r} is none")
        return int(data)


@pytest.mark.logs_errors
def test_changed_files_are_reloaded() -> None:
    number = Number()
    number.service.startService()
    number.clock.pump([RELOAD_SECONDS] * 3)
    assert number.reads == 1
    for data, value, told, problem in (
        (b"2", 2, [2], ""),
        (b"x", 2, [2], "--number: b'x' is none; the previous version stays in effect"),
        (b"3", 3, [2, 3], ""),
    ):
        number.files.put("n", data)
        number.clock.advance(RELOAD_SECONDS)
        assert (number.reloaded.value, number.told) == (value, told)
        assert number.reloaded.problem == problem
    reads = number.reads
    number.clock.pump([RELOAD_SECONDS] * 3)
    assert number.reads == reads
    # A file that disappears, and returns.
    del number.files.held["n"]
    number.clock.advance(RELOAD_SECONDS)
    assert "--number: n cannot be read" in number.reloaded.problem
    assert number.reloaded.value == 3
    number.files.put("n", b"4")
    number.clock.advance(RELOAD_SECONDS)
    assert (number.reloaded.value, number.reloaded.problem) == (4, "")
    # It is logged.
    reads = number.reads
    number.service.read_all()
    assert number.reads == reads + 1
    number.service.stopService()
    number.service.read_all()
    assert number.reads == reads + 1
    assert not number.clock.getDelayedCalls()


@pytest.mark.logs_errors
def test_a_key_replaced_after_its_certificate(authority: Authority) -> None:
    """In between, the previous pair stays in use."""
    old, new = authority.issue("a"), authority.issue("b")
    files = RealFiles()
    reloaded: Reloadable[Material] = Reloadable(
        "TLS", named(old).paths, files, partial(load, files, named(old))
    )
    before = reloaded.value
    Path(old.cert).write_bytes(Path(new.cert).read_bytes())
    reloaded.check()
    assert reloaded.value is before
    assert "is not the key" in reloaded.problem
    Path(old.key).write_bytes(Path(new.key).read_bytes())
    reloaded.check()
    assert reloaded.value is not before
    assert reloaded.problem == ""


SCRIPT = ROOT / "scripts" / "certificates.sh"


def test_certificate_script(tmp_path: Path) -> None:
    """scripts/certificates.sh creates what docs/reference/security.md describes."""
    subprocess.run(
        ["sh", str(SCRIPT), str(tmp_path), "127.0.0.1", "db2.example.org"],
        check=True,
        capture_output=True,
        timeout=PATIENCE,
    )
    for name in ("127.0.0.1", "db2.example.org"):
        pair = Pair(str(tmp_path / f"{name}.crt"), str(tmp_path / f"{name}.key"))
        load(RealFiles(), named(pair, str(tmp_path / "ca.crt")))
        assert Path(pair.key).stat().st_mode & 0o077 == 0
    held = ssl.create_default_context(cafile=str(tmp_path / "ca.crt"))
    assert held.cert_store_stats()["x509_ca"] == 1
    # A second run keeps the CA, so that its certificates remain valid.
    before = (tmp_path / "ca.crt").read_bytes()
    subprocess.run(
        ["sh", str(SCRIPT), str(tmp_path), "db3.example.org"],
        check=True,
        capture_output=True,
        timeout=PATIENCE,
    )
    assert (tmp_path / "ca.crt").read_bytes() == before
    assert (tmp_path / "db3.example.org.crt").exists()


def test_a_weak_key_is_named_as_such(tmp_path: Path) -> None:
    pair = Pair(str(tmp_path / "crt"), str(tmp_path / "key"))
    command = ["openssl", "req", "-x509", "-newkey", "rsa:1024", "-nodes"]
    command += ["-subj", "/CN=a", "-out", pair.cert, "-keyout", pair.key]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    with pytest.raises(InvalidFile, match=r"^--cert-file: .* \(ee key too small\)$"):
        load(RealFiles(), named(pair))


def test_a_system_without_files_in_memory(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A temporary file is used and removed; without one, the error says so."""
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temporary"))
    files = named(authority.issue("a"))
    with pytest.raises(InvalidFile, match="cannot be passed to OpenSSL"):
        load(RealFiles(), files)
    (tmp_path / "temporary").mkdir()
    assert load(RealFiles(), files).objections == []
    assert not list((tmp_path / "temporary").iterdir())


WITHOUT_PYOPENSSL = """
import sys
sys.modules["OpenSSL"] = None
import kvdb.server.service, kvdb.core.tls.transport
from kvdb.core.tls.files import load
from kvdb.core.tls.reload import RealFiles
from kvdb.core.tls.settings import TLSFiles
cert, key, ca = sys.argv[1:]
named = TLSFiles(prefix="peer-", cert=cert, key=key, ca=ca, client_cert_auth=True)
print(load(RealFiles(), named).objections)
"""


@pytest.mark.slow
def test_a_member_needs_no_pyopenssl(authority: Authority) -> None:
    pair = authority.issue("a")
    paths = [pair.cert, pair.key, authority.path]
    command = [sys.executable, "-c", WITHOUT_PYOPENSSL, *paths]
    assert subprocess.check_output(command, text=True, timeout=PATIENCE) == "[]\n"
