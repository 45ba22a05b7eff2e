"""The compiled build: the tests of its rewrites, and the long check of its wheel."""
