"""Authentication: client certificates, static tokens, ServiceAccount tokens and OpenID Connect.

Begin with `authenticator.py`, which finds the user of a credential with the help of the other
modules.

    client_certificates  the users of client certificates
    tokens               ServiceAccount tokens
    oidc, oidc_keys      the ID tokens of an OpenID Connect provider, and its signing keys
    credential_cache     a bounded cache of authentication results
"""
