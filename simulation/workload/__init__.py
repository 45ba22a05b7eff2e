"""
The simulated clients, which send requests and record the responses.

::

    callers, accounts             a simulated client, and its login
    clients, transaction_clients  use one key, or several
    lease_clients, bulk_clients   use leases, or delete many keys at once
    watchers, grpc_watchers       watch ranges
    request_forms                 requests as http_calls and grpc_calls send them
"""
