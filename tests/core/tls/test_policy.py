"""`--tls-min-version` and `--cipher-suites`, from the options to the handshake."""

import ssl

import pytest
from twisted.internet.task import Clock
from twisted.python.usage import UsageError

from kvdb.core.tls.contexts import new_context
from kvdb.core.tls.policy import TLS_12_SUITES
from kvdb.server.config.options import Options
from tests.core.tls.memory import Listening, carry, dialled, material
from tests.support.certificates import Authority

AES = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
CHACHA = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"


def policy_of(line):
    options = Options({})
    files = "cert-file key-file peer-cert-file peer-key-file peer-trusted-ca-file"
    options.parseOptions([*line.split(), *(f"--{name}=f" for name in files.split())])
    settings = options.settings()
    assert settings.tls.policy == settings.peer_tls.policy
    return settings.tls.policy


@pytest.mark.slow
@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize(
    ("line", "only_suite", "connects"),
    [
        ("", AES, True),
        ("--tls-min-version TLS1.3", AES, False),
        ("--tls-min-version 1.3", None, True),
        (f"--cipher-suites {AES}", AES, True),
        (f"--cipher-suites {AES}", CHACHA, False),
        (f"--cipher-suites {AES},ECDHE-ECDSA-CHACHA20-POLY1305", CHACHA, True),
        (f"--cipher-suites {AES}", None, True),
    ],
)
def test_a_handshake_keeps_to_the_options(
    line, only_suite, connects, is_server, tmp_path
):
    """The other side has only TLS 1.2 with `only_suite`, or else the defaults."""
    authority = Authority(tmp_path)
    pair = authority.issue("h")
    own = material(pair, authority, policy=policy_of(line))
    other = material(pair, authority)
    if only_suite:
        for context in (other.value.client, other.value.server):
            context.set_ciphers(TLS_12_SUITES[only_suite])
    listening = Listening(own if is_server else other)
    if only_suite:
        old = other.value.client if is_server else listening.factory._context()
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        if not is_server:
            listening.factory._initial_context().maximum_version = old.maximum_version
    server = listening.accept()
    client = dialled(other if is_server else own, "h", Clock())
    carry(client, server)
    assert client[0].established is server[0].established is connects


def test_the_suites_that_can_be_chosen_are_those_of_the_default():
    suites = new_context(True, ()).get_ciphers()
    names = {one["name"] for one in suites if one["protocol"] != "TLSv1.3"}
    assert names == set(TLS_12_SUITES.values())


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--tls-min-version TLS1.1", "is not TLS1.2 or TLS1.3"),
        ("--cipher-suites ALL", "is not one of TLS_ECDHE"),
        ("--cipher-suites TLS_AES_128_GCM_SHA256", "belongs to TLS 1.3"),
        (f"--cipher-suites {AES} --tls-min-version TLS1.3", "only to TLS 1.2"),
    ],
)
def test_invalid_options(line, message):
    with pytest.raises(UsageError, match=message):
        policy_of(line)
