"""gRPC on the HTTPS port, for callers with a token or a certificate (ADR 168).

    client --TLS--> REST's listener --> `relay` --Unix socket--> grpcio
                                                                 --> `auth_interceptor` --> service

REST's listener ends TLS, so a client certificate is optional. Each relay connects from a socket
name of its own. By that name the interceptor finds a call's relay, which has the client's address
and certificate.

Begin with `server.py`, which owns the relays and the grpcio server. `plain_http2.py` answers the
HTTP/2 clients that do not speak gRPC.
"""
