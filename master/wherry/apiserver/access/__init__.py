"""Authentication and authorization of API requests: who the user is, and what the user may do.

Begin with `gate.py`, which defines the interface `AuthGate` and handles impersonation. `access.py`
implements that interface with the two subpackages.

    authentication/            finds the user of a client certificate or a bearer token
    authorization/             decides whether that user may make the request
    constrained_impersonation  the right to act as another user for certain requests only
    reviews                    answers TokenReview, SubjectAccessReview and the like
    session_revocation         ends the watches, logs and terminals of a user who was removed
"""
