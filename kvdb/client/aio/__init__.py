"""
The kvdb client for asyncio programs.  See docs/using/python-client.md.

Import the classes of errors and results from `kvdb.client`.
"""

from kvdb.client.aio.client import Client, KeptLease, Lock, Watch

__all__ = ["Client", "KeptLease", "Lock", "Watch"]
