"""Files and options as people save and type them."""

import os
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner
from twisted.python.usage import UsageError

from kvdb.client.tls import TLS
from kvdb.common.saved_text import decode_text
from kvdb.core.access.rules import parse_access
from kvdb.core.tls.files import load
from kvdb.core.tls.reload import RealFiles
from kvdb.server.config.options import Options
from kvdb.tools.cli.access import user
from kvdb.tools.cli.runtime.options import FILE_NAME, read_secret
from tests.common.text_forms import every_form
from tests.support.certificates import Authority


@pytest.fixture(autouse=True)
def _home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))


def parsed(*words):
    options = Options()
    options.parseOptions(words)
    return options


@every_form
def test_configuration_and_access_files(save):
    Path("file").write_bytes(save('port = 7\nname = "é"\n'))
    assert (
        parsed("--config=file").settings() == parsed("--port=7", "--name=é").settings()
    )
    for text in (
        'roles.a.read = ["/é"]\nanonymous.roles = ["a"]\n',
        '{"roles": {"a": {"read": ["/é"]}},\n"anonymous": {"roles": ["a"]}}',
    ):
        assert parse_access(save(text)).anonymous.read == ("/é".encode(),)


@every_form
def test_a_password_is_hashed_as_it_is_sent(save, monkeypatch):
    Path("file").write_bytes(save("sécret\n"))
    assert read_secret("password-file", "file") == "sécret"
    monkeypatch.setattr(user, "hash_secret", lambda secret, _: secret.decode())
    assert '"sécret"' in CliRunner().invoke(user.hash_, ["a"], save("sécret\n")).output


def test_spaces_in_a_password_are_kept_and_named(capsys):
    Path("file").write_text("secret \n")
    assert read_secret("password-file", "file") == "secret "
    assert "spaces at an end" in capsys.readouterr().err


@every_form
def test_indented_pem(save, tmp_path):
    pair = Authority(tmp_path).issue("localhost")
    for path in map(Path, (pair.cert, pair.key)):
        path.write_bytes(save(path.read_text().replace("\n", " \n\n  ")))
    named = parsed("--cert-file", pair.cert, "--key-file", pair.key).settings().tls
    load(RealFiles(), named)
    TLS.from_files(pair.cert, pair.cert, pair.key)


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("log-level", "INFO", "info"),
        ("log-level", "Warning", "warn"),
        ("history-bytes", "1GiB", 1 << 30),
        ("max-value-bytes", "1.5 mb", 1_500_000),
        ("low-space", "1Gi", 1024),
        ("tick", "0.1s", 100),
        ("request-timeout", "500ms", 0.5),
        ("port", '"7"\r', 7),
        ("join", "true\r", True),
        ("data-dir", '"/no where"\r', "/no where"),
        ("listen-host", "[::1]", "::1"),
        ("allowed-hosts", "a b ; c,", ["a", "b", "c"]),
        ("cluster", "1 = http://a:1\n3=http://b:1", {1: "http://a:1", 3: "http://b:1"}),
    ],
)
def test_values(name, text, value, monkeypatch):
    monkeypatch.setenv("KVDB_" + name.upper().replace("-", "_"), text)
    assert parsed()[name] == value


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("name = \u201ca\u201d", "typographic quote"),
        ("data\u2013dir = 'a'", "typographic dash"),
        ("port\xa0= 1", "special space"),
        ("history-bytes = 1GiB", "require quotes"),
        ("history-bytes = '1G'", "units are written as"),
        ("history-bytes = '1.000 MB'", "units are written as"),
        ("max-key-bytes = '9KiB'", "from 1 to 8192"),
        ("join = True", "true or false"),
        ("```toml", "delete the lines"),
        ("// a", "comments begin"),
        ("port: 1", "NAME = VALUE"),
        ("KVDB_PORT = 1", "the nearest is port"),
        ("data-dir = '$STATE/a'", "cannot be expanded"),
    ],
)
def test_causes_in_a_file(line, cause):
    Path("file").write_bytes(f"id = 1\n{line}\n".encode())
    with pytest.raises(UsageError, match=f"line 2.*{cause}"):
        parsed("--config=file")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("\u2014id 1", "typographic dash"),
        ("--data\u2011dir a", "typographic dash"),
        ("--cluster http://a:1, http://b:1", "requires quotes"),
    ],
)
def test_causes_on_the_command_line(line, cause):
    with pytest.raises(UsageError, match=cause):
        parsed(*line.split())


@pytest.mark.parametrize("path", ["~/data", "$HOME/data", '"~/data"\r'])
def test_home_is_expanded_unless_data_is_under_the_literal_name(path, tmp_path):
    meant = str(tmp_path / "home/data")
    options = parsed("--data-dir", path)
    assert options.settings().data_dir == FILE_NAME(path) == meant
    assert not list(options.warnings())
    os.makedirs(path)
    os.makedirs(meant)
    options = parsed("--data-dir", path)
    assert options.settings().data_dir == str(tmp_path / path)
    assert FILE_NAME(path) == path
    assert meant in next(options.warnings())


def test_all_addresses_with_and_without_ipv6(monkeypatch):
    if socket.has_dualstack_ipv6():
        assert parsed("--listen-host=*")["listen-host"] == "::"
    monkeypatch.setattr(socket, "AF_INET6", 9999)
    assert parsed("--listen-peer-host=*")["listen-peer-host"] == "0.0.0.0"


def test_a_trailing_comma_is_named():
    with pytest.raises(ValueError, match="no comma"):
        parse_access(b'{"roles": {},}')


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (bytes(16), "line 1: is not UTF-8"),
        (b"\xef\xbb\xbfA=1\nB=2\n#\xe9\n", "line 3: is not UTF-8"),
        ("A=1".encode("utf-16") + b"\n", "line 1: is not UTF-16"),
    ],
)
def test_what_is_not_text_is_refused_with_its_line(data, why):
    with pytest.raises(ValueError, match=why):
        decode_text(data)
