"""Where Gateways and IngressClasses are served: both controllers on the real registry."""

import asyncio
import base64
import copy
import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from importlib.resources import files
from random import Random
from typing import Any

import orjson
import yaml

from support.apiserver.mesh_identity import running
from support.apiserver.registry_world import ADMIN, World, in_world
from support.controllers.why_reader import MemoryReader
from wherry.addons.ingress.controller import Controller, DeliveryResult
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways.sharing import ANNOTATION
from wherry.addons.ingress.routes import security_policy_placeholder
from wherry.addons.ingress.routing_table import Port, Rule
from wherry.addons.ingress.views import CONTROLLER, SECURITY_POLICY
from wherry.api import kinds
from wherry.api.errors import ForbiddenError
from wherry.api.gateway import BACKEND_TLS_POLICY, GATEWAY, GATEWAY_CLASS, HTTP_ROUTE
from wherry.api.kinds import (
    CONFIG_MAP,
    CUSTOM_RESOURCE_DEFINITION,
    INGRESS,
    INGRESS_CLASS,
    SERVICE,
    Kind,
)
from wherry.api.objects import fence
from wherry.api.objects.acme import ISSUER_ANNOTATION
from wherry.api.objects.own_addresses import RECORD_NAME
from wherry.apiserver.registry.local_api import LocalApi
from wherry.control.driver import Driver
from wherry.control.gateway_definitions import BUNDLE_VERSION, own_definitions
from wherry.controllers.caches import SharedInformers
from wherry.controllers.load_balancer.controller import LoadBalancerController
from wherry.explain.dispatch import explain_state
from wherry.explain.reader import CachedReader

SHARED = "192.0.2.1"
SECOND = "192.0.2.2"
THIRD = "192.0.2.3"
HTTP = {"name": "http", "port": 80, "protocol": "HTTP"}
TCP = {"name": "tcp", "port": 2222, "protocol": "TCP"}


class Home:
    """Each change waits, in virtual time, until the controllers have settled."""

    def __init__(self, w: World) -> None:
        self.w = w
        self.tables: list[Any] = []

    def controller(self, api_type: type[LocalApi] = LocalApi):
        async def deliver(table, _) -> DeliveryResult:
            self.tables.append(table)
            return DeliveryResult({})

        api = api_type(self.w.registry, ADMIN, "ingress")
        return running(Controller(api, deliver, clock=self.w.clock, rng=Random(1)).run())

    async def put(self, kind: Kind, key: str, address: str | None = None, **body: Any) -> None:
        namespace, _, name = key.rpartition("/")
        meta = {"name": name, "annotations": {} if address is None else {ANNOTATION: address}}
        body |= {
            "apiVersion": kind.api_version,
            "kind": kind.kind,
            "metadata": meta | body.get("metadata", {}),
        }
        space = (namespace or "home") if kind.namespaced else ""
        await self.w.api.apply(kind, name, orjson.dumps(body), space, manager="test")
        await asyncio.sleep(3)

    async def pool(self, last: str, **more: str) -> None:
        await self.put(
            CONFIG_MAP,
            "kube-system/wherry-load-balancer",
            data={"addresses": f"{SHARED}-{last}", **more},
        )

    async def gateway(
        self,
        key: str,
        *listeners: Any,
        address: str | None = None,
        alone_s: float = 10,
        **spec: Any,
    ) -> None:
        """Put a Gateway, and a route whose name and host are the Gateway's name."""
        name = key.rpartition("/")[2]
        rules = [{"backendRefs": [{"name": "web", "port": 80}]}]
        await self.put(
            HTTP_ROUTE,
            key,
            spec={"parentRefs": [{"name": name}], "hostnames": [name], "rules": rules},
        )
        await self.put(
            GATEWAY,
            key,
            address,
            spec={"gatewayClassName": "wherry", "listeners": listeners or [HTTP], **spec},
        )
        await asyncio.sleep(alone_s)

    async def ingress(self, host: str, class_name: str) -> None:
        to = {"service": {"name": "web", "port": {"number": 80}}}
        paths = {"paths": [{"path": "/", "pathType": "Prefix", "backend": to}]}
        spec = {"ingressClassName": class_name, "rules": [{"host": host, "http": paths}]}
        await self.put(INGRESS, host, spec=spec)

    async def delete(self, kind: Kind, *names: str, namespace: str = "home") -> None:
        for name in names:
            await self.w.api.delete(kind, name, namespace if kind.namespaced else "")
        await asyncio.sleep(3)

    async def reached(self) -> dict[str, str]:
        """Return the hosts that the ports of each address lead to."""
        table = self.tables[-1]
        found = {}
        listening = {each.number for each in table if isinstance(each, Port)}
        for service in await self.w.objects(SERVICE, "kube-system"):
            ports = listening & {each["targetPort"] for each in service["spec"]["ports"]}
            hosts = {
                e.match.host
                for e in table
                if isinstance(e, Rule) and e.port in ports and not e.action.status
            }
            for each in service["status"]["loadBalancer"].get("ingress", ()) if hosts else ():
                found.setdefault(each["ip"], set()).update(hosts)
        return {ip: " ".join(sorted(hosts)) for ip, hosts in found.items()}

    async def programmed(self, name: str, namespace: str = "home") -> str:
        condition = (await self.w.get(GATEWAY, name, namespace))["status"]["conditions"][1]
        return "{status} {reason} {message}".format(**condition)

    async def warned(self, reason: str) -> set[str]:
        return {
            e["involvedObject"]["name"]
            for e in await self.w.objects(kinds.EVENT)
            if e["reason"] == reason
        }

    async def why(self, kind: Kind, name: str):
        listed = (GATEWAY, GATEWAY_CLASS, HTTP_ROUTE, INGRESS, INGRESS_CLASS, CONFIG_MAP)
        objects = [each for one in listed for each in await self.w.objects(one)]
        objects += await self.w.objects(SERVICE, "home")
        return explain_state(kind, name, "home", CachedReader(MemoryReader(objects)))


def story(tell: Callable[[Home], Awaitable[None]]) -> Callable[[], None]:
    """Run `tell` with the load balancer and a pool of three; it starts the ingress controller."""

    async def main(w: World) -> None:
        h = Home(w)
        caches = SharedInformers(w.api, Random(1))
        balancer = Driver(LoadBalancerController(), w.api, caches, clock=w.clock, rng=Random(1))
        async with running(caches.run(), balancer.run()):
            for name in ("kube-system", "home"):
                await h.put(kinds.NAMESPACE, name)
            await h.pool(THIRD)
            ports = [{"name": f"p{n}", "port": n} for n in (80, 443)]
            await h.put(
                SERVICE,
                "kube-system/wherry-ingress",
                spec={"type": "LoadBalancer", "selector": {"a": "b"}, "ports": ports},
            )
            await h.put(
                SERVICE, "web", spec={"type": "ExternalName", "externalName": "nas.example"}
            )
            async with h.controller():
                await asyncio.sleep(5)
            await h.put(GATEWAY_CLASS, "wherry", spec={"controllerName": CONTROLLER})
            await tell(h)

    return lambda: in_world(main)


@story
async def test_gateways_that_are_made_again_in_any_order_keep_their_addresses(h: Home) -> None:
    async with h.controller():
        for order in ("xyz", "zyx"):
            for name in order:
                await h.gateway(name)
            assert await h.reached() == {SHARED: "x", SECOND: "y", THIRD: "z"}
            await h.delete(GATEWAY, "x")
            assert await h.reached() == {SECOND: "y", THIRD: "z"}
            await h.delete(GATEWAY, "y", "z")
            assert len(await h.w.objects(SERVICE, "kube-system")) == 1
        await h.gateway("y")
    await h.delete(CONFIG_MAP, RECORD_NAME, namespace="kube-system")
    own, _ = await h.w.objects(SERVICE, "kube-system")
    await h.delete(SERVICE, own["metadata"]["name"], namespace="kube-system")
    async with h.controller():
        await asyncio.sleep(5)
        assert await h.reached() == {SECOND: "y"}


@story
async def test_without_a_free_address_a_gateway_is_closed_and_each_remedy_works(h: Home) -> None:
    await h.pool(SECOND)
    async with h.controller():
        for name in ("x", "external", "internal"):
            await h.gateway(name)
        await h.delete(GATEWAY, "external")
        assert await h.reached() == {SHARED: "x"}
        said = await h.programmed("internal")
        assert all(
            each in said
            for each in (
                "False AddressNotAssigned",
                "pool",
                f"{ANNOTATION}=shared",
                f"keeps {SECOND}",
            )
        )
        assert [each.reason for each in (await h.why(HTTP_ROUTE, "internal")).because] == [
            "NoAddress"
        ]
        await h.gateway("new")
        await h.pool(THIRD)
        assert await h.reached() == {SHARED: "x", SECOND: "new", THIRD: "internal"}
        assert (await h.programmed("internal")).startswith("True")
        await h.gateway("internal", address="shared")
        assert await h.reached() == {SHARED: "internal x", SECOND: "new"}
        assert await h.warned("SharedAddress") == {"internal", "x"}
        assert (
            (await h.why(GATEWAY, "x")).reason
            == (await h.why(HTTP_ROUTE, "x")).reason
            == "SharedAddress"
        )
        await h.gateway("x", address="shared")
        assert (await h.why(GATEWAY, "x")).reason == "Ready"


@story
async def test_gateways_that_take_turns_can_use_one_address(h: Home) -> None:
    await h.pool(SECOND)
    async with h.controller():
        for name in "xyxy":
            await h.gateway(name, address="own")
            assert await h.reached() == {SECOND: name}
            await h.delete(GATEWAY, name)


@story
async def test_addresses_and_infrastructure_configure_the_service(h: Home) -> None:
    async with h.controller():
        given = {"labels": {"a": "b"}, "annotations": {"c": "d"}}
        await h.gateway("x", addresses=[{"value": THIRD}], infrastructure=given)
        own, _ = await h.w.objects(SERVICE, "kube-system")
        assert (own["metadata"]["labels"]["a"], own["metadata"]["annotations"]["c"]) == ("b", "d")
        assert "nodePort" not in own["spec"]["ports"][0]
        await h.gateway("x")
        assert "a" not in (await h.w.objects(SERVICE, "kube-system"))[0]["metadata"]["labels"]
        for spec, said in (
            ({"addresses": [{"value": SHARED}]}, "AddressNotUsable"),
            ({"addresses": [{"value": "door"}]}, "'door' does not appear to be"),
            ({"address": "onw"}, "must be own, shared or an IP address"),
            ({"infrastructure": {"labels": {"kubernetes.io/service-name": "a"}}}, "is reserved"),
            ({"infrastructure": {"labels": {"a": "b c"}}}, "False Pending"),
        ):
            await h.gateway("y", **spec)
            assert said in await h.programmed("y")
            assert await h.reached() == {THIRD: "x"}
        assert await h.warned("ServiceRefused") == {"y"}


@story
async def test_another_load_balancer_may_give_any_address_but_the_shared_one(h: Home) -> None:
    async def give(name: str, ip: str) -> None:
        status = orjson.dumps({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}})
        await h.w.api.patch(SERVICE, name, status, "kube-system", subresource="status")
        await asyncio.sleep(3)

    await h.pool(SHARED, defaultClass="none")
    async with h.controller():
        await give("wherry-ingress", SHARED)
        await h.gateway("x", HTTP | {"port": 8080}, address="own")
        own, _ = await h.w.objects(SERVICE, "kube-system")
        for ip, reached in ((SHARED, {}), (THIRD, {THIRD: "x"})):
            await give(own["metadata"]["name"], ip)
            assert await h.reached() == reached
            assert (await h.programmed("x")).startswith(str(bool(reached)))


@story
async def test_the_shared_address_loses_its_node_ports(h: Home) -> None:
    async def node_ports() -> list[bool]:
        service = await h.w.get(SERVICE, "wherry-ingress", "kube-system")
        return [bool(each.get("nodePort")) for each in service["spec"]["ports"]]

    async with h.controller():
        await h.gateway("x", TCP, address="shared")
        assert await node_ports() == [True] * 3
        manifest = (files("wherry.addons.ingress") / "manifests/controller.yaml").read_text()
        (spec,) = (e["spec"] for e in yaml.safe_load_all(manifest) if e["kind"] == "Service")
        await h.put(SERVICE, "kube-system/wherry-ingress", spec=spec)
        assert await node_ports() == [False] * 3


@story
async def test_the_upgrade_leaves_only_the_oldest_served_gateway_at_the_shared_address(
    h: Home,
) -> None:
    served = {"type": "Programmed", "status": "True", "reason": "Programmed", "message": ""}
    served["lastTransitionTime"] = "2027-01-01T00:00:00Z"
    await h.gateway("refused", infrastructure={"labels": {"a": "b"}})
    for name, address in (("of-envoy", "192.0.2.99"), ("x", SHARED), ("y", SHARED)):
        await h.gateway(name, HTTP, TCP)
        listeners = [{"name": "http", "attachedRoutes": 1, "conditions": [served]}]
        status = orjson.dumps(
            {"status": {"addresses": [{"value": address}], "listeners": listeners}}
        )
        await h.w.api.patch(GATEWAY, name, status, "home", subresource="status")
    async with h.controller():
        await asyncio.sleep(5)
        assert (await h.reached())[SHARED] == "x"
        assert len((await h.w.get(SERVICE, "wherry-ingress", "kube-system"))["spec"]["ports"]) == 2
        await h.pool("192.0.2.5")
        assert sorted((await h.reached()).values()) == ["of-envoy", "refused", "x", "y"]


@story
async def test_a_second_gateway_never_gets_the_shared_address_unasked(h: Home) -> None:
    await h.pool(SHARED)
    async with h.controller():
        for name in ("external", "internal"):
            await h.gateway(name, HTTP | {"hostname": name})
        assert await h.reached() == {SHARED: "external"}
        assert "that of Gateway home/external" in (await h.why(GATEWAY, "internal")).cause
        await h.delete(GATEWAY, "external", "internal")
    async with h.controller():  # the holder keeps it while git has pruned it
        for name in ("new", "external"):
            await h.gateway(name, HTTP | {"hostname": name})
        await h.put(INGRESS_CLASS, "wherry", spec={"controller": CONTROLLER})
        await h.ingress("public", "wherry")
        assert await h.reached() == {SHARED: "external"}
        assert "that of Gateway home/external" in (await h.why(INGRESS, "public")).cause


@story
async def test_of_gateways_that_appear_together_only_a_marked_one_is_shared(h: Home) -> None:
    await h.pool(SHARED)
    async with h.controller():
        await h.gateway("internal", HTTP | {"hostname": "internal"}, alone_s=0)
        assert (await h.why(GATEWAY, "internal")).state == "waiting"
        await h.gateway("external", HTTP | {"hostname": "external"})
        await h.delete(GATEWAY, "external")
        await asyncio.sleep(60)
        assert not [
            each
            for table in h.tables
            for each in table
            if isinstance(each, Rule) and each.port == 80
        ]
        await h.gateway("external", HTTP | {"hostname": "external"}, address="shared")
        assert await h.reached() == {SHARED: "external"}


@story
async def test_a_gateway_shares_unasked_only_with_the_class_of_its_name(h: Home) -> None:
    async with h.controller():
        await h.put(INGRESS_CLASS, "external", spec={"controller": CONTROLLER})
        await h.ingress("site", "external")
        await h.gateway("external", HTTP | {"hostname": "external"})
        await h.gateway("internal", HTTP | {"hostname": "internal"})
        assert await h.reached() == {SHARED: "external site", SECOND: "internal"}


@story
async def test_of_classes_that_exist_together_the_first_in_use_is_not_shared(h: Home) -> None:
    async with h.controller():
        for name in ("wherry", "external", "internal"):
            await h.put(INGRESS_CLASS, name, spec={"controller": CONTROLLER})
        await asyncio.sleep(60)
        await h.ingress("private", "internal")
        await h.ingress("public", "wherry")
        assert await h.reached() == {SHARED: "public", SECOND: "private"}


@story
async def test_a_fenced_namespace_takes_no_address_and_displaces_nobody(h: Home) -> None:
    fenced = {"labels": {fence.LABEL: "true"}}
    await h.put(kinds.NAMESPACE, "eve", metadata=fenced)
    await h.put(SERVICE, "eve/web", spec={"ports": [{"port": 80}]})
    async with h.controller():
        await h.gateway("eve/first")
        await h.gateway("x")
        for spec in (
            {"address": "own"},
            {"addresses": [{"value": SECOND}]},
            {"address": "shared"},
            {},
        ):
            await h.gateway("eve/second", **spec)
            assert "annotate namespace eve" in await h.programmed("second", "eve")
            assert await h.reached() == {SHARED: "x"}
        await h.put(kinds.NAMESPACE, "eve", "shared", metadata=fenced)
        assert await h.reached() == {SHARED: "first second x"}


@story
async def test_ingress_classes_that_share_an_address_are_warned_and_can_be_parted(h: Home) -> None:
    ours = {"controller": CONTROLLER}
    async with h.controller():
        for name, address in (("x", None), ("y", "shared")):
            await h.put(INGRESS_CLASS, name, address, spec=ours)
            await h.ingress(name, name)
            await asyncio.sleep(10)
        assert await h.warned("SharedAddress") == {"x", "y"}
        assert (await h.why(INGRESS, "y")).reason == "SharedAddress"
        await h.put(INGRESS_CLASS, "y", "onw", spec=ours)
        assert await h.reached() == {SHARED: "x"}
        assert "must be own" in (await h.why(INGRESS, "y")).helps
        await h.put(INGRESS_CLASS, "y", THIRD, spec=ours)
        await h.delete(INGRESS_CLASS, "y")
        await h.put(INGRESS_CLASS, "y", spec=ours)
        assert await h.reached() == {SHARED: "x", THIRD: "y"}
        assert (await h.why(INGRESS, "y")).cause == f"has the address {THIRD}"


@story
async def test_port_80_opens_for_http01_and_slow_passwords_close_a_route(h: Home) -> None:
    async with h.controller():
        await h.gateway("x", HTTP | {"port": 8080}, address="own")
        users = "".join(f"u{n}:$2y$08${'a' * 53}\n" for n in range(200))
        await h.put(kinds.SECRET, "users", data={"auth": base64.b64encode(users.encode()).decode()})
        login = {f"{PREFIX}auth-type": "basic", f"{PREFIX}auth-secret": "users"}
        for kind, notes in ((GATEWAY, {ISSUER_ANNOTATION: "a"}), (HTTP_ROUTE, login)):
            await h.w.api.patch(
                kind, "x", orjson.dumps({"metadata": {"annotations": notes}}), "home"
            )
        await asyncio.sleep(3)
        own, _ = await h.w.objects(SERVICE, "kube-system")
        assert [each["port"] for each in own["spec"]["ports"]] == [80, 8080]
        assert (await h.reached(), await h.warned("Closed")) == ({}, {"x"})


async def define(h: Home, kind: Kind) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {
        "name": kind.version,
        "served": True,
        "storage": True,
        "schema": schema,
        "subresources": {"status": {}},
    }
    names = {"kind": kind.kind, "plural": kind.plural}
    spec = {"group": kind.group, "scope": "Namespaced", "names": names, "versions": [version]}
    if kind.version != "v1":
        spec["versions"].append(version | {"name": "v1", "served": False, "storage": False})
    meta = {"annotations": {"api-approved.kubernetes.io": "unapproved", BUNDLE_VERSION: "v1.3.0"}}
    await h.put(CUSTOM_RESOURCE_DEFINITION, kind.qualified, metadata=meta, spec=spec)


@story
async def test_policies_close_their_targets_also_in_the_first_table_after_a_start(h: Home) -> None:
    async with h.controller():
        await h.gateway("x", HTTP | {"hostname": "x"})
        await h.gateway("y", HTTP | {"hostname": "y"}, address="shared")
        await define(h, SECURITY_POLICY)
        for spec, still_open in (
            ({"targetSelectors": [{"kind": "HTTPRoute"}]}, None),
            ({"targetSelectors": [{"kind": "HTTPRoute", "matchLabels": {"a": "b"}}]}, "x y"),
            ({"targetRef": {"kind": "Gateway", "name": "y", "sectionName": "other"}}, "x y"),
            ({"targetRef": {"kind": "Gateway", "name": "y", "sectionName": "http"}}, "x"),
            ({"targetRefs": [{"kind": "HTTPRoute", "name": "x"}]}, "y"),
        ):
            await h.put(SECURITY_POLICY, "login", spec=spec)
            assert (await h.reached()).get(SHARED) == still_open
        assert "SecurityPolicy home/login" in (await h.why(HTTP_ROUTE, "x")).cause
    h.tables = h.tables[-1:]
    async with h.controller():
        await asyncio.sleep(5)
        assert len(h.tables) > len(set(h.tables)) == 1
        await h.delete(SECURITY_POLICY, "login")
        assert await h.reached() == {SHARED: "x y"}
        older = replace(BACKEND_TLS_POLICY, version="v1alpha3")
        await define(h, older)
        await h.put(older, "web", spec={"targetRefs": [{"kind": "Service", "name": "web"}]})
        assert await h.reached() == {}
        assert len((await h.w.get(older, "web", "home"))["status"]["ancestors"]) == 2


@story
async def test_definitions_give_up_their_fields_and_upstreams_are_left_alone(h: Home) -> None:
    earlier = copy.deepcopy(own_definitions()[GATEWAY.qualified])
    earlier["spec"]["names"]["shortNames"] = ["old"]
    await h.put(
        CUSTOM_RESOURCE_DEFINITION,
        GATEWAY.qualified,
        metadata=earlier["metadata"],
        spec=earlier["spec"],
    )
    await define(h, HTTP_ROUTE)
    async with h.controller():
        await asyncio.sleep(5)
    found = {e["spec"]["names"]["kind"]: e for e in await h.w.objects(CUSTOM_RESOURCE_DEFINITION)}
    assert len(found.pop("HTTPRoute")["spec"]["versions"]) == 1
    assert (len(found), found["Gateway"]["spec"]["names"]["shortNames"]) == (8, ["gtw"])
    for each in found.values():
        owned = [e["fieldsV1"] for e in each["metadata"]["managedFields"] if "subresource" not in e]
        assert owned == [{"f:spec": {"f:group": {}}}]


@story
async def test_security_policy_closes_its_route_although_envoy_gateway_is_not_installed(
    h: Home,
) -> None:
    async with h.controller():
        await h.gateway("x")
        assert await h.reached() == {SHARED: "x"}
        await h.put(
            SECURITY_POLICY, "login", spec={"targetRefs": [{"kind": "Gateway", "name": "x"}]}
        )
        assert await h.reached() == {}


@story
async def test_envoy_gateways_definition_replaces_the_placeholder_for_good(h: Home) -> None:
    async with h.controller():
        await asyncio.sleep(5)
    theirs = copy.deepcopy(security_policy_placeholder.DEFINITION)
    (version,) = theirs["spec"]["versions"]
    del version["deprecated"], version["deprecationWarning"]
    name = SECURITY_POLICY.qualified
    body = json.dumps(theirs).encode()
    await h.w.api.apply(CUSTOM_RESOURCE_DEFINITION, name, body, "", manager="helm")
    async with h.controller():
        await asyncio.sleep(5)
    found = await h.w.get(CUSTOM_RESOURCE_DEFINITION, name, "")
    assert found["spec"]["versions"] == [version]
    assert "helm" in {each["manager"] for each in found["metadata"]["managedFields"]}


@story
async def test_no_table_is_served_while_the_policies_may_not_be_listed(h: Home) -> None:
    forbidden = {SECURITY_POLICY.plural}

    class Refusing(LocalApi):
        async def list(self, kind: Kind, *arguments: Any, **options: Any) -> Any:
            if kind.plural in forbidden:
                raise ForbiddenError("no role")
            return await super().list(kind, *arguments, **options)

    async with h.controller():  # it defines the kind
        await h.gateway("x")
    h.tables.clear()
    async with h.controller(Refusing):
        await asyncio.sleep(60)
        assert h.tables == []
        forbidden.clear()
        await asyncio.sleep(60)
        assert h.tables


@story
async def test_refused_parameters_ref_says_what_to_remove(h: Home) -> None:
    async with h.controller():
        parameters = {"group": "gateway.envoyproxy.io", "kind": "EnvoyProxy", "name": "proxy"}
        await h.gateway("x", infrastructure={"parametersRef": parameters})
        assert await h.reached() == {}
        assert "remove spec.infrastructure.parametersRef" in (await h.why(GATEWAY, "x")).cause


@story
async def test_address_in_a_cilium_annotation_is_not_swapped_with_another(h: Home) -> None:
    async with h.controller():
        for name, address in (("external", THIRD), ("internal", SECOND)):
            await h.gateway(name, infrastructure={"annotations": {"lbipam.cilium.io/ips": address}})
        assert await h.reached() == {THIRD: "external", SECOND: "internal"}


@story
async def test_route_whose_only_listener_has_a_protocol_conflict_is_not_accepted(h: Home) -> None:
    async with h.controller():
        await h.gateway("x", TCP | {"port": 80}, HTTP, address="own")
        assert (
            "listener http is refused: port 80 is used for TCP"
            in (await h.why(HTTP_ROUTE, "x")).cause
        )
