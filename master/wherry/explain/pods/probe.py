"""Suggests which field of a probe to correct, from the probe's failure message. Pure."""

import re
from dataclasses import dataclass
from typing import Final, Self

from wherry.api import Json
from wherry.explain.pods.manifest import Manifest

_HANDLERS: Final = ("httpGet", "tcpSocket", "grpc", "exec")
_REMEDIES: Final = (
    (r"couldn't find port", "let {handler}.port name one of the container's ports"),
    (
        r"statuscode: 40[45]",
        "correct {handler}.path ({path}); if it is right, the program does not serve it yet",
    ),
    (
        r"statuscode: 40[13]",
        "set {handler}.path to a path that needs no login, or send one in httpHeaders",
    ),
    (
        r"statuscode: 400|HTTPS|SSL|tls|transport connection broken",
        "let {handler}.scheme say whether the program speaks HTTP or HTTPS; if it checks the "
        "host name, set Host in httpHeaders",
    ),
    (
        r"statuscode: 5",
        "the program itself reports a fault at {handler}.path: repair what it needs",
    ),
    (
        r"executable file not found|no such file|not found",
        "let {handler}.command name a program that the image has; it runs without a shell",
    ),
    (r"deadline exceeded|timed out|[Tt]imeout", "raise {probe}.timeoutSeconds, which is {timeout}"),
    (r"refused", "let {handler}.port ({port}) be where the program listens on the pod's address"),
)


@dataclass(frozen=True, slots=True)
class Probe:
    """One probe of a container: its `field` name, such as `livenessProbe`, and its `spec`."""

    field: str
    spec: Json
    manifest: Manifest

    @classmethod
    def of(cls, message: str, manifest: Manifest) -> Self:
        """Return the probe that an Event's message, `Liveness probe failed: ...`, is about."""
        field = f"{message.partition(' ')[0].lower()}Probe"
        return cls(field, manifest.container.get(field, {}), manifest)

    @property
    def handler(self) -> str:
        """Return the name of the probe's handler: `httpGet`, `tcpSocket`, `grpc` or `exec`."""
        return next((each for each in _HANDLERS if each in self.spec), "httpGet")

    @property
    def port(self) -> int:
        """Return the number of the port that the probe connects to; 0 if it has none."""
        return self.manifest.port(self.spec.get(self.handler, {}).get("port", 0))

    @property
    def patience_s(self) -> int:
        """Return `initialDelaySeconds` + `failureThreshold` * `periodSeconds`, in seconds."""
        tries = self.spec.get("failureThreshold", 3) * self.spec.get("periodSeconds", 10)
        return int(self.spec.get("initialDelaySeconds", 0) + tries)

    def remedy(self, message: str) -> str:
        """Return advice on which probe field to change, given the probe's failure `message`."""
        usual = "let the program pass {handler}, or correct that probe"
        text = next((text for pattern, text in _REMEDIES if re.search(pattern, message)), usual)
        text = text.format(
            probe=self.field,
            handler=f"{self.field}.{self.handler}",
            port=self.port,
            path=self.spec.get("httpGet", {}).get("path", "/"),
            timeout=self.spec.get("timeoutSeconds", 1),
        )
        if self.field == "readinessProbe" or re.search(r"statuscode: 4|not found", message):
            return text
        slow = f"if the program needs more than {self.patience_s} s to start"
        if "startupProbe" in self.manifest.container:
            if self.field == "livenessProbe":
                return text
            return f"{text}; {slow}, raise startupProbe.failureThreshold"
        return f"{text}; {slow}, add a startupProbe or raise livenessProbe.initialDelaySeconds"
