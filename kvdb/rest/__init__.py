"""The HTTP API: its endpoints, their handlers, and the server of a member."""
