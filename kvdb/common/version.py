"""The version of this release of kvdb, which programs read as `kvdb.__version__`."""

__version__ = "0.10.0"
