"""
Runs on the administrator's machine, and prints as JSON how each named member behaves.

    python observe.py '{"hosts": ["db1"], "key": "/probe", "sizes": [2000]}'

The key is written once with a value of each size.
"""

import http.client
import json
import ssl
import sys

from kvdb.client import BadRequest
from kvdb.client.sync import Client

PROFILE = "kvdb-cluster/admin"


def anonymous_status(host):
    """Return the status of a read without credentials, or None if TLS refuses it."""
    context = ssl.create_default_context(cafile=f"{PROFILE}/ca.crt")
    connection = http.client.HTTPSConnection(host, 12380, context=context, timeout=60)
    try:
        connection.request("GET", "/greeting")
        return connection.getresponse().status
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
        return None


def accepts(client, key, size):
    try:
        client.put(key, "x" * size)
    except BadRequest:
        return False
    return True


def observe(host, key, sizes):
    with Client(f"https://{host}:12380", profile=PROFILE, timeout=60) as client:
        return {
            "anonymous": anonymous_status(host),
            "sizes": [size for size in sizes if accepts(client, key, size)],
            "data": {
                one.key.decode(): one.value.decode() for one in client.list("/app/")
            },
        }


if __name__ == "__main__":
    request = json.loads(sys.argv[1])
    hosts = request.pop("hosts")
    print(json.dumps({host: observe(host, **request) for host in hosts}))
