"""Turns resources from JSON into Envoy's protobuf.

`envoy.binpb` has the descriptors of Envoy's API (Apache License 2.0); `scripts/envoy-api` makes it.
They are loaded into a pool of their own, so no package `envoy` or `opentelemetry` is installed.
"""

import functools
import hashlib
from importlib.resources import files

import orjson
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

from wherry.wire.xds.discovery_pb2 import Packed, Resource
from wherry.xds.resource import Json, Key


def version(content: Json) -> str:
    """Return a version that every Pilot gives this content; protobuf's bytes may differ among them."""
    text = orjson.dumps(content, option=orjson.OPT_SORT_KEYS)
    return hashlib.sha256(text).hexdigest()[:20]


def encode(key: Key, content: Json) -> Resource:
    """Return a resource as a node gets it.

    Raises:
        json_format.ParseError: it does not fit Envoy's API.
    """
    pool = _pool()
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName(key.type.split("/")[1]))()
    json_format.ParseDict(content, message, descriptor_pool=pool)
    packed = Packed(type_url=key.type, value=message.SerializeToString())
    return Resource(name=str(key), version=version(content), resource=packed)


@functools.cache
def _pool() -> descriptor_pool.DescriptorPool:
    pool = descriptor_pool.DescriptorPool()
    raw = (files(__package__) / "envoy.binpb").read_bytes()
    for each in descriptor_pb2.FileDescriptorSet.FromString(raw).file:
        pool.Add(each)
    return pool
