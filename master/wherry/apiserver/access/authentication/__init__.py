"""Authentication: client certificates, static tokens, ServiceAccount tokens and OpenID Connect."""
