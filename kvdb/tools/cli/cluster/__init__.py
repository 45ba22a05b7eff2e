"""
The commands for a running cluster.  `state` has `status`, `health` and `leader`, and
`members` has `member`.

::

    state              `status`, `health` and `leader`
    findings           `status --check`, with client_certificates and user_findings
    separate_clusters  finds endpoints of different clusters, as abandoned_addresses
                       does
    members            `member`, with member_changes and join_instructions
    last_of_release    warns of a removal that makes an upgrade final
    recorded_machines  keeps the administrator's directory in step
    top, bench         `top` and `bench`
"""
