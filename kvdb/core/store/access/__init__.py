"""
The replicated users and roles, the command that changes them, and permits.

::

    accounts, account_change  users and roles, and the command that changes them
    first_enabling            whether accounts were ever enabled
    permit                    the facts on which a write was allowed
"""
