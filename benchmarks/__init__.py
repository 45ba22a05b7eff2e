"""
Benchmarks of kvdb and comparable systems: throughput, latency, resources.

::

    python -m benchmarks                        kvdb's goals, against etcd
    python -m benchmarks --preset performance   the figures of the performance page
    python -m benchmarks --preset all           all suites, all installed systems
    python -m benchmarks --quick                a short trial run
    python -m benchmarks --suites tls,memory --systems kvdb-grpc

======================  =========================================================
`systems`              the clusters that are measured
`load`, `latency`     descriptions of loads; histograms of latencies
`wrk`, `goload`       clients: bare HTTP requests in closed loops; all other loads
`fill`, `attempts`    preloading keys; single writes, to measure availability
`rounds`               one measurement; rounds, medians and ratios
`comparison`           the suites tls, tls-open, small-pages, http and renewals
`counts`               the suite counts
`http_costs`           the suite http-costs
`python_client`        the suite client
`certificates`, `accounts`   TLS and access control for the clusters
`availability`, `footprint`   the suites failover and memory
`scale`                the suite scale
`cliffs`               the suite cliffs
`recipes`              the suite recipes
`expiry`               the suite expiry
`idle`                 the suite idle
`flood`                the suite flood, and the flood check
`proxies`              nginx and HAProxy, as the guide configures them
`slow`                 the suite slow
`large`                the suites large and small-members
`goals`                the goals, and whether a run meets them
`report`               tables, JSON, Markdown
======================  =========================================================

These measurements run alone, as `python -m benchmarks.NAME`: `backup`, `export`,
`etcd_restore`, `option_cost` and `flood.large_reads`.

A store or cell whose programs are missing is skipped, which fails a run with
`--baseline`. docs/reference/performance.md lists the programs.

Rules:

* All processes listen on 127.0.0.1 only.
* Only one system is under load at a time, and a measurement with any error is
  invalid and reported as such.  The suite slow is the exception to both: its load is
  light, and it counts the errors.  The suite flood counts them too.
* Every process started is ended by its id, whatever happens.
"""
