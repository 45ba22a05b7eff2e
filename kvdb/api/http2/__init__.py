"""
HTTP/2 for clients: connections and their streams, independent of what is served.

::

    engine              the protocol, without I/O
    connection, stream  a client's connection, and the handlers of its streams
    server              what the connections of one site share
    held                large responses that wait in a connection
    read_ahead          finds frames that must not wait
    authority           replaces an invalid `:authority`
"""
