"""
What clients do on a member: the audit log, and the counts behind `kvdbctl top`.

::

    activity  the one place to which every API reports its requests
    action    a request in a form that is the same for every API
    audit     the lines of the audit log
    traffic   recent requests by prefix and client, for `top`
"""
