"""How `kvdbctl` finds this machine's cluster, and its advice when that fails."""

import os
import socket
import subprocess
import sys

import pytest

from kvdb.client.errors import Unauthorized, Unavailable
from kvdb.client.profile import DEFAULT_ENDPOINTS, ProfileError
from kvdb.server.config.listen_urls import advertised_url
from kvdb.server.config.options import Options
from kvdb.tools.cli.runtime.advice import advice
from kvdb.tools.cli.runtime.command_client import START_A_MEMBER
from kvdb.tools.cli.runtime.local_members import find_members
from kvdb.tools.cli.runtime.options import profile_in_use, profile_path
from tests.support import ROOT
from tests.support.identities import identity
from tests.support.processes import PATIENCE

CLUSTER = 'cluster = ["http://a:1", "http://b:1"]\n'
SECURED = CLUSTER + 'cert-file = "/none/c"\nkey-file = "/none/k"\n'


@pytest.fixture
def etc(tmp_path):
    (tmp_path / "etc").mkdir()
    return tmp_path / "etc"


def variables(etc, **more):
    return {"KVDB_CONFIG_DIR": str(etc), **more}.get


@pytest.mark.parametrize(
    "text",
    [
        (ROOT / "examples/kvdb.toml").read_text(),
        "port = 7",
        CLUSTER + "id = 2",
        'id = "5"\ncluster = "3=http://a:1, 5=http://[fd00::5]:1"\nport = "7"',
        'id = 5\n[cluster]\n3 = "http://a:1"\n5 = "http://b:1"',
        CLUSTER + 'listen_host = "c"',
        CLUSTER + 'listen-client-urls = ["unix:///run/s", "http://c:7"]',
        SECURED,
        SECURED + 'listen-host = "0.0.0.0"',
    ],
    ids=lambda text: text[-30:],
)
def test_the_url_is_the_one_that_the_server_derives(etc, text):
    (etc / "1.toml").write_text(text)
    options = Options({})
    options.parseOptions(["--config", str(etc / "1.toml")])
    expected = advertised_url(options.settings().client_listeners, "a")
    assert profile_in_use({}, variables(etc)).endpoints == (expected,)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        (CLUSTER + 'listen-host = "0.0.0.0"', DEFAULT_ENDPOINTS),
        (CLUSTER + 'listen-host = "::"', "http://[::1]:12380"),
        (f'listen-client-urls = "http://c:7,{DEFAULT_ENDPOINTS}"', DEFAULT_ENDPOINTS),
        ('listen-client-urls = "http://c:7,http://0.0.0.0:12380"', DEFAULT_ENDPOINTS),
        (CLUSTER + 'peer-url = "http://c:1"\njoin = true', "http://c:12380"),
        (SECURED + 'advertise-client-url = "https://c:443"', "https://c:443"),
    ],
)
def test_the_choice_among_a_members_addresses(etc, text, url):
    (etc / "1.toml").write_text(text)
    assert profile_in_use({}, variables(etc)).endpoints == (url,)


@pytest.mark.parametrize(
    "text",
    [
        "port = 0",
        "id = [1]",
        "id = 9",
        "cluster = 1",
        'listen-client-urls = "unix://s"',
        "=",
    ],
)
def test_an_unusable_configuration_is_named(etc, text):
    (etc / "1.toml").write_text(text)
    assert profile_in_use({}, variables(etc)).endpoints == ()
    error = Unavailable("", endpoint=DEFAULT_ENDPOINTS)
    hint = advice(error, START_A_MEMBER, {}, variables(etc))
    assert str(etc / "1.toml") in hint
    assert "start one" not in hint


def test_several_members(etc):
    (etc / "access.toml").write_text("[users.ann]")
    (etc / "1.toml").write_text(CLUSTER)
    (etc / "2.toml").write_text(CLUSTER + "id = 2")
    found = profile_in_use({}, variables(etc))
    assert found.endpoints == ("http://a:12380", "http://b:12380")
    (etc / "3.toml").write_text("port = 7")
    with pytest.raises(ProfileError, match="different clusters: set --endpoints"):
        profile_in_use({}, variables(etc))
    (etc / "3.toml").write_text("port = 12380")
    assert profile_in_use({}, variables(etc)).endpoints == (DEFAULT_ENDPOINTS,)


def test_profiles_and_members(etc):
    (etc / "1.toml").write_text(CLUSTER)
    assert profile_path({}, variables(etc)) is None
    assert profile_in_use({"profile": os.devnull}, variables(etc)).endpoints == ()
    (etc / "profile.toml").write_text('token-file = "t"')
    found = profile_in_use({}, variables(etc))
    assert (found.endpoints, found.token_file) == (("http://a:12380",), str(etc / "t"))
    assert profile_path({}, variables(etc)) == etc / "profile.toml"
    assert profile_path({"endpoints": "c:1"}, variables(etc)) is None


def test_the_ca_is_the_one_that_issued_the_members_certificate(etc):
    def found():
        return find_members(str(etc)).profile().cacert

    ca = identity("ca")
    (etc / "1.toml").write_text(
        f'id = 1\ncert-file = "{etc}/own"\ntrusted-ca-file = "{etc}/clients"\n'
        f'peer-trusted-ca-file = "{etc}/peers"'
    )
    (etc / "clients").write_bytes(identity("clients").cert)
    (etc / "own").write_bytes(identity("a").cert)
    assert found() == str(etc / "own")
    (etc / "own").write_bytes(identity("a", ca).cert)
    assert found() is None
    (etc / "ca.crt").write_bytes(ca.cert)
    assert found() == str(etc / "ca.crt")
    (etc / "peers").write_bytes(ca.cert)
    assert found() == str(etc / "peers")


def test_advice_when_connections_are_refused(etc):
    def hint(kept, **more):
        error = Unavailable("", endpoint=DEFAULT_ENDPOINTS)
        return advice(error, START_A_MEMBER, kept, variables(etc, **more))

    assert hint({}) == f"That is the default endpoint. {START_A_MEMBER}"
    assert "from KVDB_ENDPOINTS" in hint({"endpoints": "c:1"}, KVDB_ENDPOINTS="c:1")
    (etc / "profile.toml").write_text('endpoints = ["c:1"]')
    assert hint({}).startswith(f"The endpoints are from {etc}/profile.toml. Check that")
    (etc / "1.toml").write_text(CLUSTER)
    for kept in ({}, {"endpoints": "d:1"}, {"profile": os.devnull}):
        assert "start one" not in hint(kept)
    assert f"configured in {etc}/1.toml, at http://a:12380" in hint({})


def test_advice_when_a_login_is_refused(etc):
    def hint(**kept):
        return advice(Unauthorized(""), "Log in.", kept, variables(etc))

    assert hint() == "Log in."
    (etc / "profile.toml").write_text('endpoints = ["c:1"]\ntoken-file = "t"')
    assert hint() == f"Check the credentials in {etc}/profile.toml."
    assert hint(user="bob") == "Log in."
    assert "only if that file lists it" in hint(profile=etc, endpoints="http://d:1")
    assert "does not list these endpoints: use --profile" in hint(endpoints="d:1")
    (etc / "profile.toml").write_text('endpoints = ["c:1"]\ncert = "c"')
    assert "--client-cert-auth also needs a password" in hint()
    (etc / "profile.toml").write_text("tiemout = 1")
    assert "was not used" in hint(endpoints="d:1")


def kvdbctl(etc, *words, script=None, **more):
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
    return subprocess.run(
        [sys.executable, "-m", "kvdb.tools.cli", *words],
        env=inherited
        | {"KVDB_CONFIG_DIR": str(etc), "XDG_CONFIG_HOME": str(etc)}
        | more,
        cwd=etc.parent,
        input=script,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


def test_a_stopped_member(etc):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        (etc / "1.toml").write_text(f"port = {closed.getsockname()[1]}")
        done = kvdbctl(etc, "status")
    assert (done.returncode, done.stderr.count("\n")) == (6, 1)
    assert f"The endpoints are from {etc}/1.toml" in done.stderr
    assert "start one" not in done.stderr


@pytest.mark.slow
def test_status_and_backup_need_no_options(etc, kvdb_member):
    (etc / "1.toml").write_text(f'listen-client-urls = ["{kvdb_member.url}"]')
    assert "leader" in kvdbctl(etc, "status").stdout
    assert kvdbctl(etc, "snapshot", "save", "backup").returncode == 0
    assert (etc.parent / "backup").stat().st_size


@pytest.mark.slow
def test_shell_and_lock_pass_on_a_named_profile(etc, kvdb_member):
    # The default profile is invalid, so a command that fell back to it would fail.
    (etc / "profile.toml").write_text("=")
    (etc.parent / "p").write_text(f'endpoints = "{kvdb_member.url}"\ntimeout = 60')
    done = kvdbctl(etc, "--profile", "p", "shell", script="put /k v\nget /k\n")
    assert done.stdout.split() == ["revision", "2", "v"]
    child = ["sh", "-c", 'cd / && "$0" -m kvdb.tools.cli get /k', sys.executable]
    done = kvdbctl(etc, "--profile", "p", "lock", "/l", "--", *child)
    assert (done.returncode, done.stdout.strip()) == (0, "v")


@pytest.mark.slow
def test_a_profile_beats_a_leftover_variable_in_every_wrapper(etc, kvdb_member):
    (etc.parent / "p").write_text(f'endpoints = "{kvdb_member.url}"\ntimeout = 60')
    child = "sh", "-c", 'cd / && "$0" -m kvdb.tools.cli get /a/k', sys.executable
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        leftovers = {
            "KVDB_ENDPOINTS": f"127.0.0.1:{closed.getsockname()[1]}",
            "KVDB_CACERT": "gone",
        }
        for words, script in (
            (("shell",), "put /a/k v --profile p\nget /a/k --profile p"),
            (("--profile", "p", "shell"), "get /a/k"),
            (("--profile", "p", "lock", "/l", *child), None),
            (("--profile", "p", "run", "--env", "/a", *child), None),
            (("--profile", "p", "run", "--register", "/r=1", *child), None),
        ):
            done = kvdbctl(etc, *words, script=script, **leftovers)
            assert (done.returncode, done.stdout.split()[-1:]) == (0, ["v"]), done
