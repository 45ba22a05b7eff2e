"""
TLS: certificates and keys, and connections that use them.
Begin with `settings`, and then read `transport`.

::

    settings, files      which files are used, and how they are loaded
    policy               which versions and cipher suites are allowed
    contexts             the settings of OpenSSL
    reload               loads files again when an operator changes them
    transport, secured   dial and accept connections, and carry one
    fitness              whether the other side will accept this side's certificate
    presented, refusals  name the certificate that this side refuses
    reasons              explains failed connections
"""
