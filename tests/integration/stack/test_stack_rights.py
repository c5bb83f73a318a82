"""A user whose role was made for stacks without Ingresses still finds a stack's objects."""

import asyncio

import pytest

from support.clusters.kit import QuickCluster, named
from wherry.api import kinds
from wherry.api.errors import ForbiddenError
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.stack.deploy import STACK, list_stack_objects

RBAC = "rbac.authorization.k8s.io"


def test_finding_stack_objects_tolerates_403_only_for_ingresses():
    async def names(*wanted):
        async with RestApi(load(cluster.kubeconfig_for("ada"))) as api:
            return [
                each["metadata"]["name"]
                for each in await list_stack_objects(api, wanted, "default")
            ]

    with QuickCluster(nodes=0) as cluster:
        rules = [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list"]}]
        role = {"apiGroup": RBAC, "kind": "Role", "name": "stacks"}
        own = named("ConfigMap", "web")
        own["metadata"]["labels"] = {STACK: "default"}
        cluster.apply(
            own,
            named("Role", "stacks", f"{RBAC}/v1", rules=rules),
            named(
                "RoleBinding",
                "ada",
                f"{RBAC}/v1",
                roleRef=role,
                subjects=[{"kind": "User", "name": "ada"}],
            ),
        )
        assert asyncio.run(names(kinds.CONFIG_MAP, kinds.INGRESS)) == ["web"]
        with pytest.raises(ForbiddenError):
            asyncio.run(names(kinds.SECRET))
