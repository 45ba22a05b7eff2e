"""
The suite slow: failures, elections and latencies on slow disks and slow links.

==========  ================================================================
`cells`    the kinds of slowness, and what is recorded for each
`syncs`    makes the syncs of running processes slow
`links`    a relay that delays and throttles the traffic between members
`client`   the requests, and the client that sends them to one cluster
`timing`   the client of the cells that compare latencies
`suite`    starts the clusters, slows them down and runs the requests
==========  ================================================================
"""
