"""
The messages of etcd's API as classes, and the table of its methods.

Both come from the descriptors in etcd.binpb, which scripts/compile_protos.py makes from
proto/*.proto, along with the types in messages.pyi::

    from kvdb.api.etcd.messages import METHODS, RangeRequest

Rules: the descriptors are in a pool of their own, since client libraries for etcd
register the same names in protobuf's default pool.
"""

from __future__ import annotations

from enum import IntEnum
from importlib.resources import files
from typing import Any

from attrs import frozen
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass


@frozen(slots=True)
class Method:
    """
    The description of one gRPC method of etcd's API.

    @ivar name: the name in the path of a gRPC call, such as `etcdserverpb.KV/Range`.
    @ivar client_streaming: whether a call has any number of requests, not exactly one.
    @ivar server_streaming: whether a call has any number of responses, not exactly one.
    """

    name: str
    request: type[Any]
    response: type[Any]
    client_streaming: bool
    server_streaming: bool


METHODS: dict[str, Method] = {}
"""All gRPC methods of etcd's API, by full name, such as `etcdserverpb.KV/Range`."""


def _load() -> None:
    pool = DescriptorPool()
    data = files("kvdb.api.etcd").joinpath("etcd.binpb").read_bytes()
    for proto in FileDescriptorSet.FromString(data).file:  # each after its imports
        pool.Add(proto)
        file = pool.FindFileByName(proto.name)
        for name, enum in file.enum_types_by_name.items():
            numbers = {value.name: value.number for value in enum.values}
            globals()[name] = IntEnum(name, numbers)
        for name, message in file.message_types_by_name.items():
            globals()[name] = GetMessageClass(message)
        for service in file.services_by_name.values():
            for method in service.methods:
                name = f"{service.full_name}/{method.name}"
                METHODS[name] = Method(
                    name,
                    GetMessageClass(method.input_type),
                    GetMessageClass(method.output_type),
                    method.client_streaming,
                    method.server_streaming,
                )


_load()
