"""The aggregation of ClusterRoles and the tokens in Secrets, through the controller manager."""

import asyncio
import base64
from random import Random

import orjson
import pytest

from support.apiserver.registry_world import World, in_world
from support.controllers.default_rights import MANAGER, Rights, default_rbac
from support.pki.drafts import key_pem, private_key
from wherry.api.errors import UnauthorizedError
from wherry.api.kinds import CLUSTER_ROLE, SECRET, SERVICE_ACCOUNT
from wherry.apiserver.access.authentication.authenticator import Authenticator
from wherry.apiserver.access.authentication.tokens import TokenConfig
from wherry.apiserver.verbs import User
from wherry.controllers.catalogue import CONTROLLERS
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig

KEY = key_pem(private_key("tokens", "RSA2048"))


def play(controller: str, story) -> None:
    async def main(w: World) -> None:
        config = ControllerManagerConfig(
            "m", (controller,), leader_elect=False, token_key=KEY.decode(), root_ca="the CA"
        )
        api = Rights(w.api, MANAGER, set())
        manager = ControllerManager(
            config, api, clock=w.clock, rng=Random(1), acting_as=api.acting_as
        )
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(manager.run())
            await story(w)
            running.cancel()
        assert not api.lacking

    in_world(main)


def test_every_controller_has_a_role() -> None:
    for account in {row.service_account for row in CONTROLLERS} - {""}:
        user = User(f"system:serviceaccount:kube-system:{account}")
        assert default_rbac().rules_for_user(user, "kube-system"), account


async def role(w: World, name: str, *resources: str, into: str = "", gathers: bool = False) -> None:
    rules = [{"verbs": ["get"], "apiGroups": [""], "resources": [each]} for each in resources]
    rule = {"clusterRoleSelectors": [{"matchLabels": {"into": name}}]} if gathers else None
    meta = {"name": name, "labels": {"into": into}}
    await w.create(CLUSTER_ROLE, metadata=meta, rules=rules, aggregationRule=rule)


async def resources_of(w: World, name: str) -> list[str]:
    await asyncio.sleep(1)
    return [rule["resources"][0] for rule in (await w.get(CLUSTER_ROLE, name)).get("rules") or ()]


def test_aggregated_cluster_role_tracks_the_selected_roles() -> None:
    async def story(w: World) -> None:
        await role(w, "edit", "secrets", gathers=True)
        await role(w, "view", into="edit", gathers=True)
        await role(w, "a", "pods", into="view")
        await role(w, "b", "nodes", "pods", into="view")
        assert await resources_of(w, "edit") == ["pods", "nodes"]
        managers = (await w.get(CLUSTER_ROLE, "edit"))["metadata"]["managedFields"]
        [owner] = [each["manager"] for each in managers if "f:rules" in each["fieldsV1"]]
        assert owner == "clusterrole-aggregation-controller"
        await w.api.patch(CLUSTER_ROLE, "b", b'{"metadata":{"labels":null}}')
        assert await resources_of(w, "edit") == ["pods"]
        await w.api.delete(CLUSTER_ROLE, "a")
        assert await resources_of(w, "edit") == []

    play("clusterrole-aggregation", story)


def test_service_account_token_is_valid_while_its_secret_holds_it() -> None:
    async def story(w: World) -> None:
        async def data() -> dict[str, str]:
            await asyncio.sleep(1)
            secret = await w.get(SECRET, "ci", "default")
            uid = secret["metadata"]["annotations"]["kubernetes.io/service-account.uid"]
            assert uid == account["metadata"]["uid"]
            return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}

        who = Authenticator(w.registry, clock=w.clock, tokens=TokenConfig(KEY))
        account = await w.create(SERVICE_ACCOUNT, "default", name="robot")
        meta = {"name": "ci", "annotations": {"kubernetes.io/service-account.name": "robot"}}
        await w.create(SECRET, "default", metadata=meta, type="kubernetes.io/service-account-token")
        first = await data()
        assert (first["namespace"], first["ca.crt"]) == ("default", "the CA")
        user = await who.authenticate(None, first["token"])
        assert user.name == "system:serviceaccount:default:robot"
        with pytest.raises(UnauthorizedError, match="invalid for the target audiences"):
            await who.review_token(first["token"], ["vault"])

        await w.api.patch(SECRET, "ci", orjson.dumps({"data": {"token": None}}), "default")
        second = await data()
        assert await who.authenticate(None, second["token"]) == user
        with pytest.raises(UnauthorizedError, match="has been invalidated"):
            await who.authenticate(None, first["token"])

        await w.api.delete(SERVICE_ACCOUNT, "robot", "default")
        await asyncio.sleep(1)
        assert await w.objects(SECRET) == []
        with pytest.raises(UnauthorizedError):
            await who.authenticate(None, second["token"])

    play("serviceaccount-token", story)
