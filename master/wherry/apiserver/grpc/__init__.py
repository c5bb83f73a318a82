"""The gRPC API: `wherry.wire.v1.Cluster` on grpc.aio, over the same verbs as REST.

One service has two listeners. `server` is port 6444, for Wherry's own processes: it requires a
client certificate, and a bearer token takes precedence over that. `public` shares REST's port, and
takes either. Both have server reflection and `grpc.health.v1`.

`service` implements the methods, with `discovery` and `logs`. `call_handler` takes each request
through the filters. `conversion` and `json_struct_conversion` convert messages, `errors` converts
refusals, and `malformed_messages` refuses messages that cannot be decoded.
"""

from wherry.apiserver.grpc.server import GrpcServer
from wherry.apiserver.grpc.service import ClusterService

__all__ = ["ClusterService", "GrpcServer"]
