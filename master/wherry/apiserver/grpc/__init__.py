"""The gRPC API: `wherry.wire.v1.Cluster` on grpc.aio, over the same verbs as REST.

TLS with a client certificate is required: gRPC for Python can require one or ignore it, but not
leave it to the client (ADR 0020). A bearer token in the metadata takes precedence over the
certificate. Refusals carry the Kubernetes Status in the trailing metadata. Server reflection and
`grpc.health.v1` are on.

`service` implements the methods, `message` converts their messages, `unreadable` refuses messages
that cannot be decoded, and `server` listens.
"""

from wherry.apiserver.grpc.server import GrpcServer
from wherry.apiserver.grpc.service import ClusterService

__all__ = ["ClusterService", "GrpcServer"]
