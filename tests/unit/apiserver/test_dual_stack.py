"""Which families and addresses a Service gets, in a cluster of one family and of two."""

import orjson
import pytest

from support.apiserver.registry_world import World, in_world
from wherry.api import kinds
from wherry.api.errors import InvalidError
from wherry.api.families import family_of
from wherry.apiserver.registry.allocator import IP_PREFIX
from wherry.apiserver.registry.config import RegistryConfig
from wherry.store.kv import Range, prefix_end

SINGLE = "10.96.0.0/12"
DUAL = "10.96.0.0/12,fd00::/64"
V4 = ["IPv4"]
V6 = ["IPv6"]
BOTH = ["IPv4", "IPv6"]
ONE, PREFER, REQUIRE = (
    {"ipFamilyPolicy": p} for p in ("SingleStack", "PreferDualStack", "RequireDualStack")
)
CHOSEN = REQUIRE | {"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7", "fd00::7"]}


async def create(w: World, name: str, spec: dict) -> None:
    await w.create(kinds.SERVICE, "default", name=name, spec={"ports": [{"port": 80}], **spec})


async def claimed(w: World) -> set[str]:
    found = await w.store.range(Range(IP_PREFIX, prefix_end(IP_PREFIX)))
    return {kv.key.removeprefix(IP_PREFIX).decode() for kv in found.kvs}


@pytest.mark.parametrize(
    ("ranges", "spec", "patch", "want"),
    [
        (SINGLE, PREFER, {}, V4),
        (
            SINGLE,
            REQUIRE,
            {},
            (
                'spec.ipFamilyPolicy: Invalid value: "RequireDualStack": '
                "this cluster is not configured for dual-stack"
            ),
        ),
        (
            SINGLE,
            {"ipFamilies": V6},
            {},
            'spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster',
        ),
        (SINGLE, {"clusterIP": "fd00::7"}, {}, '"IPv6": not configured on this cluster'),
        (SINGLE, {"clusterIP": "None"}, {}, BOTH),
        (DUAL, {}, {}, V4),
        (DUAL, {"ipFamilies": V6}, {}, V6),
        (DUAL, {"clusterIP": "fd00::7"}, {}, V6),
        (DUAL, PREFER, {}, BOTH),
        (DUAL, REQUIRE | {"ipFamilies": V6}, {}, BOTH[::-1]),
        (DUAL, PREFER | {"clusterIP": "None", "selector": {"a": "b"}}, {}, BOTH),
        (DUAL, {"clusterIP": "fd01::7"}, {}, "does not match the current range"),
        (DUAL, {}, PREFER, BOTH),
        (DUAL, {"clusterIP": "10.96.0.7"}, CHOSEN, BOTH),
        (DUAL, CHOSEN, ONE, V4),
        (DUAL, CHOSEN, {"clusterIPs": None, "ipFamilies": None}, BOTH),
        (DUAL, CHOSEN, {"clusterIPs": ["10.96.0.7", "FD00::0:7"]}, BOTH),
        (DUAL, CHOSEN, {"type": "ExternalName", "externalName": "a"}, []),
        (DUAL, CHOSEN, {"clusterIPs": ["10.96.0.7", "fd00::8"]}, "may not change once set"),
        (DUAL, CHOSEN, {"clusterIPs": ["10.96.0.7"]}, "to release the secondary cluster IP"),
        (DUAL, CHOSEN, {"ipFamilies": V4}, "to release the secondary IP family"),
    ],
)
def test_service_ip_families_follow_the_policy_and_cluster_families(
    ranges: str, spec: dict, patch: dict, want: list[str] | str
) -> None:
    async def write(w: World) -> dict:
        await create(w, "web", spec)
        raw = await w.api.patch(kinds.SERVICE, "web", orjson.dumps({"spec": patch}), "default")
        return orjson.loads(raw)["spec"]

    async def test(w: World) -> None:
        if isinstance(want, str):
            with pytest.raises(InvalidError) as refused:
                await write(w)
            assert want in str(refused.value)
            return
        stored = await write(w)
        assert stored.get("ipFamilies", []) == want
        ips = [ip for ip in stored.get("clusterIPs", ()) if ip != "None"]
        assert list(map(family_of, ips)) == ([] if stored.get("clusterIP") == "None" else want)
        assert await claimed(w) == set(ips)

    in_world(test, config=RegistryConfig(service_cidr=ranges))


def test_taken_cluster_ip_is_rejected_in_any_spelling_without_leaking_an_ip() -> None:
    async def test(w: World) -> None:
        await create(w, "first", {"clusterIP": "FD00:0::7"})
        with pytest.raises(InvalidError, match="fd00::7: provided IP is already allocated"):
            await create(w, "second", CHOSEN)
        assert await claimed(w) == {"fd00::7"}

    in_world(test, config=RegistryConfig(service_cidr=DUAL))
