"""A limit that etcd does not have is named after the text of etcd's nearest error."""

import pytest

from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import RequestOp, TxnRequest
from kvdb.api.etcd.services.kv import check_outcome
from kvdb.api.etcd.transactions.txn_plan import keys_set_by, plan_of
from kvdb.api.rest.refusals import refused
from kvdb.core.store.commands import Outcome, OutcomeStatus, Reason
from kvdb.core.store.limits import APPLIED_LIMITS
from kvdb.core.store.transaction import MAX_DEPTH
from kvdb.core.telemetry.limits import Limit


@pytest.mark.parametrize("reason", [r for r in Reason if r.name.startswith("TOO_MANY")])
def test_both_apis_name_the_limit_of_a_refused_command(reason):
    limit, detail = APPLIED_LIMITS[reason]
    outcome = Outcome(OutcomeStatus.REFUSED, reason=reason)
    with pytest.raises(EtcdError) as raised:
        check_outcome(outcome)
    assert raised.value.text.endswith(f": {detail}")
    problem = refused(outcome)
    assert (problem.status, str(problem)) == (422, detail)
    assert raised.value.limit is problem.limit is limit


def test_a_transaction_that_is_nested_too_deeply():
    operations = []
    for _ in range(MAX_DEPTH):
        operations = [RequestOp(request_txn=TxnRequest(success=operations))]
    with pytest.raises(EtcdError, match="nested more than 16 deep") as raised:
        keys_set_by(plan_of(TxnRequest(success=operations)).command.success)
    assert raised.value.code is Code.INVALID_ARGUMENT
    assert raised.value.limit is Limit.TRANSACTION_DEPTH
