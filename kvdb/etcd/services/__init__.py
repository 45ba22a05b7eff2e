"""The services of etcd's API, except transactions (`kvdb.etcd.transactions`)."""
