"""The gRPC API: `wherry.wire.v1.Cluster` on grpc.aio, over the same verbs as REST.

One service has two listeners. `server` is port 6444, for Wherry's own processes: it requires a
client certificate, and a bearer token takes precedence over that. `public` shares REST's port, and
takes either. Both have server reflection and `grpc.health.v1`.

Begin with `service.py`, which implements the methods, and go on to `call_handler.py`, which takes
each request through the filters.

    discovery, logs                     the methods `Discover` and `Log`
    conversion, json_struct_conversion  convert between messages and the registry's values
    errors                              converts API errors to gRPC statuses
    malformed_messages                  refuses messages that cannot be decoded
    batching                            decides when a watch waits for more events
    compression                         decides which replies are compressed
    reply_size                          keeps a reply within what its client accepts
"""

from wherry.apiserver.grpc.server import GrpcServer
from wherry.apiserver.grpc.service import ClusterService

__all__ = ["ClusterService", "GrpcServer"]
