"""
What more requests than a cluster can take do to it and to other clients.

`python -m benchmarks.flood` is a check that can fail.  `cells` has its cells and its
verdict, and `check` measures a cell with the client in `goload/flood_check.go`.

`python -m benchmarks.flood.large_reads` measures many callers with large responses on
the cluster of that check, with the clients in `goload/large_reads.go`.

The suite flood measures the published figures of floods of puts.  `figures` has the
result of one, and `suite` runs them with the clients in `goload/flood.go`.
"""
