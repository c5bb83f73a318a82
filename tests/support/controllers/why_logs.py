"""Asks `wherry why` about objects in memory whose pods have logs."""

from typing import Any
from urllib.parse import parse_qs, urlsplit

import orjson

from support.controllers import why_managed as m
from support.controllers import why_objects as o
from support.controllers.why_questions import made
from support.why import containers
from wherry.api.errors import NotFoundError
from wherry.api.kinds import Kind
from wherry.api.selectors import parse_labels
from wherry.explain.answer import Answer
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.problem_scan import format_survey, run_survey
from wherry.explain.reader import CachedReader

Json = dict[str, Any]
CRASHED = {"terminated": {"exitCode": 1}}


class Server:
    """A cluster whose pods have `logs`, by their names, and that selects Secrets by label."""

    def __init__(self, *objects: Json, **logs: str | Exception) -> None:
        memory = o.memory(*o.NETWORK, *objects)
        self.get = memory.get
        self.list = memory.list
        self.now = memory.now
        self._secrets = [o.stored(each) for each in objects if each["kind"] == "Secret"]
        self._logs = logs

    def request(self, _method: str, path: str) -> bytes:
        url = urlsplit(path)
        if url.path.endswith("/secrets"):
            matches = parse_labels(parse_qs(url.query)["labelSelector"][0]).matches
            found = [each for each in self._secrets if matches(each["metadata"]["labels"])]
            return orjson.dumps({"items": found})
        if not url.path.endswith("/log"):
            raise NotFoundError("no")
        if isinstance(log := self._logs.get(url.path.split("/")[-2], ""), Exception):
            raise log
        return log.encode()


def why(kind: Kind, *objects: Json, **logs: str | Exception) -> Answer:
    return explain_with_evidence(kind, "app", "shop", CachedReader(Server(*objects, **logs)))


def survey(*objects: Json, **logs: str) -> str:
    return format_survey(run_survey(CachedReader(Server(*objects, **logs)), "shop"), "shop")


def app(spec: Json | None = None, **container: Any) -> Json:
    own = [{"name": "main", "image": "app", **container}]
    return o.running("app", "10.244.1.5", "a", containers=own, **(spec or {}))


def mounting(path: str, **container: Any) -> list[Json]:
    volumes = [{"name": "v", "configMap": {"name": "files"}}]
    pod = app({"volumes": volumes}, volumeMounts=[{"name": "v", "mountPath": path}], **container)
    return [pod, made("ConfigMap", "files", data={"nginx.conf": ""})]


def site(pod: Json, *statuses: int, path: str = "/") -> tuple[list[Json], str]:
    """Return the objects that publish `pod`, and the access log of the ingress controller."""
    proxy = o.running("proxy", "10.244.1.9", "a", 80)
    labels = {"app.kubernetes.io/name": "wherry-ingress"}
    proxy["metadata"] |= {"namespace": "kube-system", "labels": labels}
    ingress = containers.route("shop") | {
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.8"}]}}
    }
    ingress["spec"]["ingressClassName"] = "edge"
    edge = made("IngressClass", "edge", {"controller": "wherry.io/ingress"})
    log = "".join(
        f"{m.ago(10)} 192.0.2.9:4000 [x] port_80 Ingress_shop_app_0/s0 0/0/1/1/2 {status} 99 - - "
        f'---- 1/1/0/0/0 0/0 {{shop.example}} "GET {path} HTTP/1.1"\n'
        for status in statuses
    )
    return [pod, *o.served("app", pod), proxy, ingress, edge], log


def first_line(answer: Answer) -> str:
    return format_text(answer).splitlines()[0]
