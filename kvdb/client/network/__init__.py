"""
How the client's requests reach a member: URLs, transports, retries and failover.  Begin
with `calls`.

::

    calls, spreading, silences    retries and failover, and the choice of an endpoint
    exchange                      the interface of a transport
    sockets, http1, stdlib_tls    requests over plain sockets, which wait in
    blocking, on_loop             the caller's thread, or on asyncio's event loop
    transport, connecting         requests and streams over Twisted, with twisted_tls
    trust                         what the two implementations of TLS share
    lookups, resolver             host names
    addresses, events, gateway    URLs, Server-Sent Events, and etcd's JSON API
    loop_reactor                  Twisted on an asyncio event loop
    memory_connection             the connections of fake clusters
"""
