"""`python -m kvdb.cli`, the same as `kvdbctl`."""

from kvdb.cli.entry import main

if __name__ == "__main__":
    main()
