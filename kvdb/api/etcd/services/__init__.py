"""The services of etcd's API, except transactions (`kvdb.api.etcd.transactions`)."""
