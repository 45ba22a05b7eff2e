"""HTTP/1.1 for clients: connections, bodies and streams, independent of the routes."""
