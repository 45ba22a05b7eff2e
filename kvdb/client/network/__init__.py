"""
How the client's requests reach a member: URLs, transports, retries and failover.  Begin
with `calls`.
"""
