"""
How the client's requests reach a member: URLs, transports, retries and failover.  Begin
with `calls`.

::

    calls, spreading, silences    retries and failover, and the choice of an endpoint
    back_off                      the pace of all attempts during an outage
    exchange                      the interface of a transport
    sockets, http1                requests and streams over plain sockets, which wait
    blocking, on_loop,            in the caller's thread, on asyncio's event loop,
    on_reactor                    or on a reactor
    connections, stdlib_tls       the connections of those transports
    transport                     the Twisted client's transport, over treq
    connecting, twisted_tls       its connections
    pool, live_leases             idle connections, and those reserved for renewals
    trust                         what the two implementations of TLS share
    hosts                         the choice among a host's addresses
    link_speed                    whether compressed responses pay
    login                         the credentials, from a file that may change
    addresses, events             URLs, and Server-Sent Events
    loop_reactor                  a reactor's timers on an asyncio event loop
    memory_connection             the connections of fake clusters
"""
