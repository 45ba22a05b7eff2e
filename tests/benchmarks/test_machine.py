"""The description of the machine on which benchmarks run."""

import ssl

import pytest

from benchmarks.machine import key_exchange


@pytest.mark.parametrize(
    ("curve", "name"), [("prime256v1", "P-256"), ("secp384r1", "P-384")]
)
def test_the_key_exchange_is_the_one_that_a_client_offers(curve, name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_ecdh_curve(curve)
    assert key_exchange(context) == name
