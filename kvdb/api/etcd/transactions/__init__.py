"""
etcd's `KV.Txn`: its plan, the preview of its size, and its response.  Begin with `txn`.

::

    txn           serves the call
    txn_plan      translates the request
    txn_preview   refuses a response that would be too large
    txn_response  builds the response
    update        the short way for a compare-and-swap
"""
