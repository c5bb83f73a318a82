"""What the steps of a rotation read from the cluster's objects, and change in them."""

import base64
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

import jwt
import orjson

from wherry.api import Object
from wherry.api.errors import InvalidError, NotFoundError
from wherry.api.kinds import CONFIG_MAP, NAMESPACE, NODE, SECRET, Kind
from wherry.api.namespace_content import CA_KEY, ROOT_CA
from wherry.client.api import Api
from wherry.machine.join.master_files import FIELD
from wherry.machine.join.token_files import STANDING
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.rotation.node import DONE, ORDER, PROBLEM
from wherry.machine.rotation.steps import NodeProgress
from wherry.pki.service_account_keys import (
    parse_signing_keys,
)

_PAGE: Final = 200
_PROBLEM_MOST: Final = 500
_ACCOUNT_SECRETS: Final = "type=kubernetes.io/service-account-token"
_AUTHENTICATION: Final = "extension-apiserver-authentication"


async def _list_paged(
    api: Api, kind: Kind, namespace: str = "", fields: str = ""
) -> AsyncIterator[Object]:
    token = ""
    while True:
        page = await api.list(kind, namespace, fields=fields, limit=_PAGE, continue_token=token)
        for raw in page.items:
            yield orjson.loads(raw)
        if not (token := page.continue_token):
            return


async def list_node_progress(
    api: Api, masters: Sequence[ClusterHost], agent_port: int
) -> list[NodeProgress]:
    """Return each Node's rotation progress, except for masters, whose agents rotate with them."""
    found = []
    async for node in _list_paged(api, NODE):
        meta = node["metadata"]
        status = node.get("status", {})
        port = status.get("daemonEndpoints", {}).get("kubeletEndpoint", {}).get("Port")
        addresses = {each["address"] for each in status.get("addresses", ())}
        if any(
            master.name == meta["name"] or (master.address in addresses and port == agent_port)
            for master in masters
        ):
            continue
        conditions = {each["type"]: each["status"] for each in status.get("conditions", ())}
        notes = meta.get("annotations", {})
        found.append(
            NodeProgress(
                meta["name"],
                ready=conditions.get("Ready") == "True",
                order=notes.get(ORDER, ""),
                done=notes.get(DONE, ""),
                problem="".join(filter(str.isprintable, notes.get(PROBLEM, "")[:_PROBLEM_MOST])),
            )
        )
    return found


async def delete_join_tokens(api: Api, *, of_masters_only: bool) -> list[str]:
    """Delete the bootstrap token Secrets; return the names of those of `wherry token create`."""
    deleted = []
    async for secret in _list_paged(
        api, SECRET, "kube-system", "type=bootstrap.kubernetes.io/token"
    ):
        meta = secret["metadata"]
        if FIELD in secret.get("data", {}) or not of_masters_only:
            with suppress(NotFoundError):
                await api.delete(SECRET, meta["name"], "kube-system", uid=meta["uid"])
                if STANDING not in meta.get("labels", {}):
                    deleted.append(meta["name"])
    return deleted


async def namespaces_without_ca(api: Api, authority: bytes) -> list[str]:
    """Return the namespaces whose `kube-root-ca.crt` ConfigMap still lacks the CA `authority`."""
    active = _list_paged(api, NAMESPACE, fields="status.phase=Active")
    names = {namespace["metadata"]["name"] async for namespace in active}
    async for found in _list_paged(api, CONFIG_MAP, fields=f"metadata.name={ROOT_CA}"):
        if authority.decode() in found.get("data", {}).get(CA_KEY, ""):
            names.discard(found["metadata"]["namespace"])
    return sorted(names)


async def retire_for_aggregated_servers(api: Api, authority: bytes) -> None:
    """Leave only the CA `authority` in `extension-apiserver-authentication`'s `client-ca-file`.

    Aggregated API servers trust that list, and API servers only ever add to it.
    """
    body = orjson.dumps({"data": {"client-ca-file": authority.decode()}})
    with suppress(NotFoundError):
        await api.patch(CONFIG_MAP, _AUTHENTICATION, body, "kube-system")


async def renew_secret_tokens(api: Api, signing_key: bytes) -> None:
    """Clear the tokens not signed by `signing_key` in ServiceAccount token Secrets.

    The controller manager then fills in new ones.
    """
    async for secret in _list_paged(api, SECRET, fields=_ACCOUNT_SECRETS):
        meta = secret["metadata"]
        token = secret.get("data", {}).get("token")
        if token and not _is_signed_by(token, signing_key):
            body = {
                "metadata": {"resourceVersion": meta["resourceVersion"]},
                "data": {"token": None},
            }
            with suppress(NotFoundError, InvalidError):  # an immutable one is named at the end
                await api.patch(SECRET, meta["name"], orjson.dumps(body), meta["namespace"])


async def secret_token_signatures(api: Api, signing_key: bytes) -> dict[str, bool]:
    """Tell by `NAMESPACE/NAME` whether `signing_key` signed each ServiceAccount token Secret."""
    return {
        f"{secret['metadata']['namespace']}/{secret['metadata']['name']}": _is_signed_by(
            secret.get("data", {}).get("token", ""), signing_key
        )
        async for secret in _list_paged(api, SECRET, fields=_ACCOUNT_SECRETS)
    }


def _is_signed_by(encoded: str, signing_key: bytes) -> bool:
    public = parse_signing_keys(signing_key)[0].public
    try:
        jwt.api_jws.decode(base64.b64decode(encoded), jwt.Key.load(public.key, public.algorithm))
    except (jwt.InvalidTokenError, ValueError):
        return False
    return True
