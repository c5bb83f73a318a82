"""The README's picture of the dashboard; `scripts/screenshot` runs this."""

import io
import sys

from PIL import Image
from playwright.sync_api import expect

from support.dashboard import chromium, dashboard, tab
from wherry.testing import Cluster

SHOP = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}


def app(name, replicas, cpu, memory, *, kind="Deployment", selects="", **container):
    """Return a workload and its Service."""
    meta, labels = {"name": name, "namespace": "shop"}, {"app": name}
    resources = {"requests": {"cpu": cpu, "memory": memory}, "limits": {"memory": memory}}
    container |= {"name": name, "image": f"shop/{name}:1.4", "resources": resources}
    container["ports"] = [{"containerPort": 8080}]
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    service = {"selector": {"app": selects or name}, "ports": [{"port": 8080}]}
    return [
        {"apiVersion": "apps/v1", "kind": kind, "metadata": meta, "spec": spec},
        {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": service},
    ]


def main(path: str) -> None:
    settings = [{"configMapRef": {"name": "cart-settings"}}]
    with Cluster(nodes=3, history=True) as cluster:
        for change in (
            [SHOP, *app("db", 3, "4", "16Gi", kind="StatefulSet")],
            app("web", 12, "1", "2Gi"),
            app("cart", 6, "2", "4Gi") + app("search", 4, "2", "8Gi"),
            app("web", 21, "1", "2Gi"),
            app("search", 4, "2", "8Gi", selects="serach"),
            app("cart", 6, "2", "4Gi", envFrom=settings),
            app("reports", 1, "20", "8Gi"),
        ):
            cluster.apply(change)
            cluster.advance(70)
        with (
            dashboard(cluster.kubeconfig) as served,
            chromium() as browser,
            tab(browser, served, "/?ns=shop", size=(1280, 810), device_scale_factor=1.5) as page,
        ):
            expect(page.locator(".w-problem")).to_have_count(3)
            expect(page.locator(".w-nav")).to_contain_text("Deploy")
            expect(page.locator(".w-track i").nth(4)).to_be_visible()
            page.evaluate("document.fonts.ready")
            picture = Image.open(io.BytesIO(page.screenshot())).convert("RGB")
    picture.quantize(256, Image.Quantize.MEDIANCUT).save(path, optimize=True)


if __name__ == "__main__":
    main(sys.argv[1])
