"""`python -m kvdb`, which runs a member as the command `kvdb` does."""

from kvdb.server.entry import main

main()
