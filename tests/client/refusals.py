"""Makes the members of a `FakeCluster` refuse the transactions of locks and recipes."""

from kvdb.api.http.responses import Problem
from kvdb.api.rest.handlers import transactions
from kvdb.api.rest.handlers.transaction_json import ListKeys, parse_transaction


def refuse_compound(monkeypatch, status=403):
    """Refuse transactions that create a lease, end one, or list keys."""

    def parse(*arguments):
        wanted = parse_transaction(*arguments)
        has_list = ListKeys in map(type, wanted.success)
        if wanted.created_lease or wanted.ended_lease or has_list:
            raise Problem(status, "only the single steps are permitted")
        return wanted

    monkeypatch.setattr(transactions, "parse_transaction", parse)
