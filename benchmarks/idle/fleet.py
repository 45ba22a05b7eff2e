"""
Runs idle Python clients, with the options and the output of `goload/idle.go`.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import os
import random
import sys

from kvdb.client import TLS, aio


class _Losses(logging.Handler):
    """Counts the leases that the clients give up."""

    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        self.count += record.funcName == "_lose"


async def _join(options: argparse.Namespace, number: int) -> object:
    """Start one client, and return what must stay referenced."""
    await asyncio.sleep(random.uniform(0, options.ttl))
    tls = TLS.from_files(options.ca_file) if options.ca_file else None
    scheme, prefix, ttl = "https" if tls else "http", options.prefix, options.ttl
    urls = [f"{scheme}://{address}" for address in options.address.split(",")]
    token = f"{options.user}.{options.password}" if options.user else None
    client = aio.Client(urls, tls=tls, token=token, timeout=60)
    key = f"{prefix}services/{os.getpid()}-{number}"
    registration = await client.registration(key, "address", ttl=ttl).start()
    mapping = await client.watched_mapping(f"{prefix}config/").start()
    leading = client.lead(f"{prefix}leader", lambda one: one.wait(), ttl=ttl)
    return registration, mapping, asyncio.ensure_future(leading)


async def _run(options: argparse.Namespace) -> None:
    losses = _Losses()
    logging.getLogger("kvdb.client").addHandler(losses)
    fleet = await asyncio.gather(*(_join(options, n) for n in range(options.idle)))
    gc.freeze()  # a long collection would make all clients renew at the same moment
    while fleet and await asyncio.to_thread(sys.stdin.readline):
        print(losses.count, 0, flush=True)  # noqa: T201


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("address", "prefix", "ca-file", "user", "password"):
        parser.add_argument(f"-{name}")
    for name in ("idle", "ttl"):
        parser.add_argument(f"-{name}", type=int)
    asyncio.run(_run(parser.parse_args()))
