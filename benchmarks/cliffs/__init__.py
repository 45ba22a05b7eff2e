"""
The suite cliffs: fixed pieces of work, to find any that takes kvdb many times as long
as it takes etcd.

`pieces` lists the work and describes its results, `suite` runs it, and the files
`goload/piece*.go` send the requests and check the responses.
"""
