"""
The systems that are measured; all implement `base.System`.
"""

from __future__ import annotations

from typing import Final

from benchmarks.systems.base import System
from benchmarks.systems.etcd import EtcdGrpc, EtcdHttp
from benchmarks.systems.kvdb import Kvdb, KvdbGrpc

SYSTEMS: Final[dict[str, type[System]]] = {
    kind.name: kind for kind in (Kvdb, EtcdHttp, KvdbGrpc, EtcdGrpc)
}
"""The systems by name, in the order in which they are measured."""
