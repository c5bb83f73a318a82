"""Reads and writes the Secrets of the add-on `backup`."""

from base64 import b64decode, b64encode
from collections.abc import Mapping

import orjson

from wherry.addons.backup.restic import FILES
from wherry.api import kinds
from wherry.api.errors import NotFoundError
from wherry.api.volumes import backup
from wherry.client.api import Api
from wherry.machine.recovery.file import RecoveryFile


async def cluster_id(api: Api) -> str:
    """Return the uid of the namespace kube-system, by which a recovery file names its cluster."""
    return str(orjson.loads(await api.get(kinds.NAMESPACE, backup.NAMESPACE))["metadata"]["uid"])


async def read_secret(api: Api, name: str) -> dict[str, bytes]:
    """Return the decoded data of a backup Secret in kube-system; `{}` if it does not exist."""
    try:
        secret = orjson.loads(await api.get(kinds.SECRET, name, backup.NAMESPACE))
    except NotFoundError:
        return {}
    return {key: b64decode(value) for key, value in secret.get("data", {}).items()}


async def write_secrets(api: Api, recovery: RecoveryFile, schedule: Mapping[str, str]) -> None:
    """Write the two backup Secrets with `recovery`'s location, passwords and `schedule`.

    Schedule keys that are not given keep their values.
    """
    before = await read_secret(api, backup.VOLUMES_SECRET)
    kept = {key: value for key, value in before.items() if not key.isupper() and key not in FILES}
    volumes = (
        kept
        | {key: value.encode() for key, value in schedule.items()}
        | recovery.volumes_secret_data
    )
    # The controller begins when it sees the second one.
    secrets = {backup.MASTERS_SECRET: recovery.masters_secret_data}
    if recovery.location:
        secrets[backup.VOLUMES_SECRET] = volumes
    for name, data in secrets.items():
        encoded = {key: b64encode(value).decode() for key, value in data.items()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": encoded}
        try:
            await api.update(kinds.SECRET, name, orjson.dumps(secret), backup.NAMESPACE)
        except NotFoundError:
            await api.create(kinds.SECRET, orjson.dumps(secret), backup.NAMESPACE)
