"""Which hosts a cluster's machines can have."""

import pytest

from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.hosts import parse_host, parse_hosts


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("DB1.Example.org.", "db1.example.org"),
        ("[FD00:0::1]", "fd00::1"),
        ("::1", "::1"),
        ("xn--bcher-kva.example", "xn--bcher-kva.example"),
        ("1db", "1db"),
    ],
)
def test_a_host_gets_its_usual_form(text, host):
    assert parse_host(text) == host


@pytest.mark.parametrize(
    ("texts", "reason"),
    [
        *(
            ([one], "letters, digits")
            for one in ("", "..", "../x", "-oX", "a b", "a\n")
        ),
        *(([one], "letters, digits") for one in ("$(x)", "*.org", "[db]")),
        *(([one], "not a valid IP") for one in ("10.1", "10.0.0.256", "010.0.0.1")),
        *(([one], "the port") for one in ("db:1", "[::1]:1", "https://db")),
        *(([one], "all addresses") for one in ("0.0.0.0", "[::]")),
        (["bücher.example"], "xn--"),
        (["a,b"], "spaces"),
        (["me@db"], "user"),
        (["a" * 64], "longer than 63"),
        (["fe80::1%eth0"], "zone"),
        (["224.0.0.1"], "multicast"),
        (["::ffff:10.0.0.1"], "write it as 10.0.0.1"),
        (["a." * 120 + "b"], "longer than"),
        (["db", "DB."], "twice"),
        (["fd00::1", "[fd00:0::1]"], "twice"),
        (["localhost", "db"], "loopback"),
    ],
)
def test_unusable_hosts_are_refused(texts, reason):
    with pytest.raises(DeployError, match=reason):
        parse_hosts(texts)
