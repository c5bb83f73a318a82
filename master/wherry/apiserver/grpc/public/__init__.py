"""gRPC on the HTTPS port, for callers with a token or a certificate (ADR 168).

    client --TLS--> REST's listener --> `relay` --Unix socket--> grpcio --> `auth_interceptor` --> the service

REST's listener ends TLS, so a client certificate is optional. Each relay connects from a socket
name of its own, by which the interceptor finds a call's relay, and there the client's address and
certificate. `server` owns the relays and the grpcio server.
"""
