"""
The commands for accounts: `user`, `role` and `auth`.

::

    user, role, auth  the commands
    account_calls     their requests
    passwords         reads or generates a password
"""
