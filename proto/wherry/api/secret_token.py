"""The claims of the token in a Secret of type `kubernetes.io/service-account-token`.

The controller manager signs them and the API server verifies them. They name no audience and no
expiry: the token is valid while its Secret holds it.
Source: kubernetes `pkg/serviceaccount/legacy.go`.
"""

from typing import Final

import msgspec

ISSUER: Final = "kubernetes/serviceaccount"
_PREFIX: Final = "kubernetes.io/serviceaccount/"


class SecretClaims(msgspec.Struct, frozen=True):
    """The JWT claims of the token in a Secret of type `kubernetes.io/service-account-token`."""

    sub: str
    namespace: str = msgspec.field(name=f"{_PREFIX}namespace")
    secret: str = msgspec.field(name=f"{_PREFIX}secret.name")
    account: str = msgspec.field(name=f"{_PREFIX}service-account.name")
    account_uid: str = msgspec.field(name=f"{_PREFIX}service-account.uid")
    iss: str = ISSUER
