"""Files of bbolt, the storage engine of etcd: what `etcdctl snapshot save` writes."""
