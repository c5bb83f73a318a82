"""Keeps a master's own node a member of the cluster (`pki/node_record.py`).

A master has the CA's key, so deleting its Node cannot shut it out. It takes the revocation back,
and restarts its agent, which registers again. Certificates that another machine once had under the
same name stay revoked.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import orjson

from wherry.api.errors import NotFoundError, WherryError
from wherry.api.kinds import CONFIG_MAP
from wherry.client.api import Api
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.process_plan import MachineConfig, agent_identity
from wherry.machine.shared.settings_config_map import (
    call_api_server,
    own_api_server,
    wait_for_change,
)
from wherry.pki import node_record
from wherry.pki.certificates import helper_node, issued_at_s
from wherry.pki.node_subjects import HELPERS

log = logging.getLogger(__name__)
LOOK_S: Final = 60.0
_RETRY_S: Final = 1.0


def master_changes(
    data: Mapping[str, str], node: str, agent: bytes, helpers: Mapping[str, bytes]
) -> dict[str, str | None]:
    """Return the patch of a record's `data` that admits these certificates of a master, or {}."""
    record = node_record.parse_record(data)
    named = {name: each for name, each in helpers.items() if helper_node(each) == node}
    issued_s = min(map(issued_at_s, (agent, *named.values())))
    changes: dict[str, str | None] = dict.fromkeys(named.keys() - record.marks, "true")
    if node_record.MASTER not in record.marks or node_record.why_revoked(node, record, issued_s):
        changes |= node_record.admission(issued_s) | {node_record.MASTER: "true"}
    return changes


async def admit_own_node(pairs: KeyPairFiles, node: str, agent: str, api: Api) -> bool:
    """Make the record of `node` admit the certificates in `pairs`; tell whether it was removed."""
    name = node_record.record_name(node)
    try:
        stored = orjson.loads(await api.get(CONFIG_MAP, name, node_record.NAMESPACE))
    except NotFoundError:
        stored = {}
    data = stored.get("data") or {}
    helpers = {each: pairs.read(each) for each in HELPERS}
    changes = master_changes(data, node, pairs.read(agent), helpers)
    if changes and stored:
        await api.patch(CONFIG_MAP, name, orjson.dumps({"data": changes}), node_record.NAMESPACE)
    elif changes:
        body = orjson.dumps(node_record.new_record(node, changes))
        await api.create(CONFIG_MAP, body, node_record.NAMESPACE)
    return node_record.REMOVED in data


async def keep_own_node_admitted(
    machine: MachineConfig, restart: Callable[[str], Awaitable[None]]
) -> None:
    """Keep the record of this master's node right, until cancelled."""
    node = machine.host.name
    server = own_api_server(machine)
    pairs = KeyPairFiles(machine.pki_directory)
    admit = partial(admit_own_node, pairs, node, agent_identity(machine.host))
    watched = (CONFIG_MAP, node_record.NAMESPACE, node_record.record_name(node))
    while True:
        try:
            if await call_api_server(machine.directory, server, admit):
                log.warning("Node %s was deleted; it is a master's, and registers again", node)
                await restart("agent")
        except (WherryError, ValueError) as error:  # the latter: between two renames of a renewal
            log.debug("cannot admit this master's node: %s", error)
            await asyncio.sleep(_RETRY_S)
        else:
            await wait_for_change(machine.directory, server, watched, most_s=LOOK_S)
