"""What `kubectl get` shows: of each stored sample, and of objects whose cells abridge a list."""

from collections.abc import Iterator
from random import Random

from comparelib.case import FRESH, Case, Object, Request
from comparelib.inputs.world import World


def _ports(rng: Random) -> list[Object]:
    return [{"name": f"p{port}", "port": port} for port in range(80, rng.randint(80, 85))]


def _addresses(rng: Random) -> list[str]:
    return [f"10.1.2.{last}" for last in range(1, rng.randint(2, 6))]


def _endpoints(rng: Random) -> Object:
    subsets = [
        {field: [{"ip": ip} for ip in _addresses(rng)], "ports": _ports(rng)}
        for field in rng.choices(("addresses", "notReadyAddresses"), (3, 1), k=rng.randrange(3))
    ]
    return {"subsets": subsets}


def _slice(rng: Random) -> Object:
    endpoints = [{"addresses": _addresses(rng)} for _ in range(rng.randrange(3))]
    return {"addressType": "IPv4", "endpoints": endpoints, "ports": _ports(rng)}


def _ingress(rng: Random) -> Object:
    hosts = rng.choices(("", "a.test", "b.test"), k=rng.randint(1, 7))
    return {"spec": {"rules": [{"host": host} for host in hosts]}}


_WITH_LISTS = {"Endpoints": _endpoints, "EndpointSlice": _slice, "Ingress": _ingress}


def cases(world: World, rng: Random) -> Iterator[Case]:
    while True:
        for sample in rng.sample(world.samples, len(world.samples)):
            yield Case([Request(f"{sample.topic} table", "GET", sample.path, as_table=True)])
            kind = rng.choice(list(_WITH_LISTS))
            collection = world.sample(kind).collection
            obj = {"metadata": {"name": FRESH}} | _WITH_LISTS[kind](rng)
            path = f"{collection}/{FRESH}"
            create = Request(f"{kind} create", "POST", collection, obj)
            yield Case([create, Request(f"{kind} table", "GET", path, as_table=True)], leaves=path)
