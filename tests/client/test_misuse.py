"""The errors for unknown arguments of a client, and for pickling one."""

import copy
import pickle
from multiprocessing.reduction import ForkingPickler

import pytest

from kvdb.client import Client, aio, sync
from kvdb.client.sync.testing import FakeCluster

each_client = pytest.mark.parametrize("kind", [Client, aio.Client, sync.Client])


@each_client
def test_an_unknown_argument(kind):
    class Store(kind):
        pass

    for called, name in (kind, "Client"), (Store, "Store"):
        with pytest.raises(TypeError) as caught:
            called(host="localhost", port=2379)
        text = str(caught.value)
        assert text.startswith(f"{name}() got an unexpected keyword argument 'host'")
        assert f'write {name}(endpoints="HOST:PORT")' in text
        assert "endpoints, profile, tls, timeout" in text


@pytest.mark.parametrize("kind", [aio.Client, sync.Client])
def test_a_host_and_a_port_by_position(kind):
    with pytest.raises(TypeError, match=r'^Client\(\) takes .*endpoints="HOST:PORT"'):
        kind("localhost", 6379)


@each_client
def test_an_invalid_value_keeps_its_message(kind):
    with pytest.raises(TypeError, match=r"^tls: requires a TLS, or None$"):
        kind(endpoints="a:1", tls=5)


@each_client
@pytest.mark.parametrize("send", [pickle.dumps, copy.deepcopy, ForkingPickler.dumps])
def test_a_client_stays_in_its_process(kind, send):
    with pytest.raises(TypeError, match="create a Client in each process") as caught:
        send({"client": kind(endpoints="a:1")})
    assert isinstance(caught.value, AttributeError)


def test_a_fake_client_says_the_same_and_can_be_copied_shallowly():
    with FakeCluster().client() as client:
        with pytest.raises(TypeError, match="a kvdb Client,"):
            pickle.dumps(client)
        copy.copy(client).put("/a", "1")
        assert client.get("/a").value == b"1"


class Portable(sync.Client):
    def __reduce__(self):
        return Portable, (self.endpoints,)


def test_a_subclass_may_define_its_own_pickling():
    assert pickle.loads(pickle.dumps(Portable("a:1"))).endpoints == ("http://a:1",)
