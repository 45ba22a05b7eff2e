"""`python -m kvdb.tools.cli`, the same as `kvdbctl`."""

from kvdb.tools.cli.entry import main

if __name__ == "__main__":
    main()
