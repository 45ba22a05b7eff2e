"""
Access control: users, their secrets and roles.

::

    guard                   from a request's credentials to a principal
    rights                  the permissions that requests require
    rules, digest           the access file, and how members compare theirs
    initial                 the first accounts of a cluster
    secrets, bcrypt_hashes  stored passwords, of kvdb and from etcd
"""
