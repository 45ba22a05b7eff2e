"""
The places that hold the objects of a continuous backup.  Each kind of storage is a
module that implements `interface`, and `destination` chooses one by its URL.
`encrypted` wraps each kind, and `patience` lets commands wait for a busy storage.
"""
