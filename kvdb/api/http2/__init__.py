"""HTTP/2 for clients: connections and their streams, independent of what is served."""
