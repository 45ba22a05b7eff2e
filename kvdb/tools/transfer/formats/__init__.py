"""
The file formats that `import` reads, one of which `export` writes.

::

    entries        what every reader yields and raises
    detection      recognizes a format by a file's name and first bytes
    json_lines     the format of `export`
    json_document  a JSON object, and the dumps of Consul and etcdctl
    toml_document  a TOML document
    yaml_document  a YAML document
    env_file       a .env file
    directory      a tree of files

A reader yields the keys in the order of its input and knows nothing of the cluster.
`kvdb.tools.transfer.file_source` sorts the keys and finds duplicates.  No error quotes
a value, because values may be secrets.
"""
