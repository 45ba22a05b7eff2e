"""`python -m kvdb.offline`, a former name of `kvdbctl`."""

from kvdb.cli.entry import main

if __name__ == "__main__":
    main()
