"""
The suite cliffs: fixed pieces of work, to find any that takes kvdb many times as long
as it takes etcd.

`pieces` lists the work and describes its results, `suite` runs it, and the files
`goload/piece*.go` send the requests and check the responses.

The pieces use etcd's API without TLS.  Goals are judged only with one member and
without `--probe`, whose puts change the times.  `--pieces` also runs the earlier pieces
whose writes the chosen ones need.
"""
