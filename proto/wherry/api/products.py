"""Detects installed third-party products, such as MetalLB, that built-in parts replace. Pure.

A built-in part answers to a product's names only while no workload runs the product's image. Its
CustomResourceDefinitions alone are no sign, because they outlive `helm uninstall`; nor are its
pods, because they are gone for a moment in each upgrade.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final


@dataclass(frozen=True, slots=True)
class Product:
    """A third-party product, recognised by the endings of its image repositories."""

    name: str
    images: tuple[str, ...]

    def containers(self, template: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """Yield the containers of a pod template that run the product."""
        for container in (template.get("spec") or {}).get("containers") or ():
            path, slash, last = container.get("image", "").partition("@")[0].rpartition("/")
            if f"{path}{slash}{last.partition(':')[0]}".endswith(self.images):
                yield container

    def runs_in(self, template: Mapping[str, Any]) -> bool:
        """Tell whether a pod template runs the product."""
        return any(self.containers(template))


METALLB: Final = Product("MetalLB", ("metallb/controller", "metallb-controller"))
CERT_MANAGER: Final = Product("cert-manager", ("cert-manager-controller", "bitnami/cert-manager"))
LOCAL_PATH: Final = Product("Rancher's local-path-provisioner", ("local-path-provisioner",))
