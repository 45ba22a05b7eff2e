"""Accepts clients' connections, and serves the HTTP API and etcd's."""
