"""A read barrier may keep a cancelled call for seconds, but not its request."""

import gc
import weakref

import pytest

from kvdb.api.etcd.messages import PutRequest
from kvdb.api.etcd.services import kv
from kvdb.api.rest import fast_path
from tests.api.etcd.guarded_member import Member
from tests.api.etcd.streams import call
from tests.support.accounts import enable_accounts
from tests.support.local_database import Conversation

pytestmark = pytest.mark.usefixtures("cheap_secrets")


@pytest.mark.parametrize("module", [kv, fast_path])
def test_the_request_of_a_client_that_has_left_is_freed(module, monkeypatch):
    member, waiting, holders = Member(), [], []
    site = member.server.site()
    enable_accounts(member.database, {})
    member.guard.confirm = waiting.append
    real = module.partial

    def holding(*arguments):
        # Each transport puts the request's data into a `partial`.
        holders.append(weakref.ref(made := real(*arguments)))
        return made

    monkeypatch.setattr(module, "partial", holding)
    if module is kv:
        put = call(site.calls.begin, "etcdserverpb.KV/Put")
        put.say(PutRequest(key=b"/k", value=b"v"))
        put.handler.gone()
    else:
        talk = Conversation(site)
        talk.say(b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n\r\nv")
        talk.hang_up()
    gc.collect()
    assert len(waiting) == 1
    assert [one() for one in holders] == [None]
