"""`kvdbctl`, and what it does with machines, files and stopped members."""
