"""The whole store as a stream of chunks, in kvdb's own format or in etcd's."""
