"""The add-on `acme` with real lego, pebble and HAProxy on loopback, and a fake API."""

import asyncio
import base64
import json
import ssl
from collections import Counter
from contextlib import asynccontextmanager, closing, suppress
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.network.ingress_rig import CLOCK, Connection, ingress_rig
from support.network.pebble import TSIG_SECRET, pebble
from support.waiting import eventually
from wherry.addons.acme.controller import Controller
from wherry.api import kinds
from wherry.api.objects.acme import CLUSTER_ISSUER, ISSUER_ANNOTATION, MANAGED_CERTIFICATE
from wherry.pki.certificates import create_key, public_key_of

pytestmark = pytest.mark.needs("haproxy", "lego", "pebble")
NGINX = "nginx.ingress.kubernetes.io/"
TOKEN = "/.well-known/acme-challenge/t0-K_n"
DAY_S = 86_400


class Stage:
    """The controller's clock, which can be set ahead, and what the tests ask."""

    def __init__(self, rig, authority):
        self.rig = rig
        self.authority = authority
        self.ahead_s = 0
        self.trusting = ssl.create_default_context(cadata=authority.root)

    def now(self):
        return CLOCK.now() + self.ahead_s

    def monotonic(self):
        return CLOCK.monotonic()

    async def jump(self, seconds):
        self.ahead_s += seconds
        await self.rig.secret("cert-manager/wake", {"at": str(self.ahead_s).encode()})

    @asynccontextmanager
    async def controller(self):
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(Controller(self.rig.api, self, Random(1), settle_s=3).run())
            yield
            task.cancel()

    async def issuer(self, *solvers):
        body = json.dumps(self.authority.issuer("ca", *solvers)).encode()
        await self.rig.api.apply(CLUSTER_ISSUER, "ca", body, manager="t")

    async def ingress(self, key, host, **annotations):
        to = {"service": {"name": "a", "port": {"number": 80}}}
        rule = {
            "host": host,
            "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": to}]},
        }
        await self.rig.put(
            "Ingress",
            key,
            metadata={"annotations": {ISSUER_ANNOTATION: "ca", **annotations}},
            spec={"rules": [rule], "tls": [{"hosts": [host], "secretName": key.split("/")[-1]}]},
        )

    def status(self, name, namespace="shop"):
        records = self.rig.api.objects(MANAGED_CERTIFICATE, namespace)
        found = next((it for it in records if it["metadata"]["name"] == name), {})
        return found.get("status", {})  # a second request writes it

    async def reaches(self, name, reason, namespace="shop"):
        """Wait for a reason, and return the message of the condition Failed."""

        def failed():
            return self.status(name, namespace).get("conditions", [{}])[-1]

        try:
            await eventually(lambda: failed().get("reason") == reason)
        except TimeoutError:
            pytest.fail(f"not {reason}: {self.status(name, namespace)}")
        return failed()["message"]

    async def verified(self, host):
        """Ask as a browser does; return the answer's status and the certificate's serial number."""
        port = self.rig.ports[443]
        opening = asyncio.open_connection(
            "127.0.0.1", port, ssl=self.trusting, server_hostname=host
        )
        with closing(Connection(*await opening)) as connection:
            serial = connection.writer.get_extra_info("peercert")["serialNumber"]
            return (await connection.ask(host))["status"], serial

    async def served(self, host):
        async with asyncio.timeout(120):
            while True:
                with suppress(ssl.SSLCertVerificationError):
                    return await self.verified(host)
                await asyncio.sleep(0.05)


@asynccontextmanager
async def staged(directory):
    async with ingress_rig() as rig, rig.running():
        await rig.put("ClusterRole", "wherry:acme")
        await rig.put("Service", "kube-system/wherry-ingress", spec={})
        address = b'{"status": {"loadBalancer": {"ingress": [{"ip": "127.0.0.1"}]}}}'
        await rig.api.patch(
            kinds.SERVICE, "wherry-ingress", address, "kube-system", subresource="status"
        )
        with pebble(directory, rig.ports[80]) as authority:
            yield Stage(rig, authority)


def on_stage(story):
    def test(tmp_path):
        async def main():
            async with staged(tmp_path) as stage:
                await story(stage)

        asyncio.run(main())

    return test


@on_stage
async def test_only_the_http01_challenge_path_bypasses_ingress_access_rules(stage):
    rig = stage.rig
    await rig.secret("users", {"auth": b"ann:{SHA}" + base64.b64encode(bytes(20))})
    key = rsa.generate_private_key(65537, 2048)  # an account that cert-manager has made
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    await rig.secret("cert-manager/ca-account", {"tls.key": pem})
    guards = {
        "force-ssl-redirect": "true",
        "auth-type": "basic",
        "auth-secret": "users",
        "allowlist-source-range": "192.0.2.0/24",
    }
    await stage.issuer()
    await stage.ingress("web", "web.test", **{NGINX + key: it for key, it in guards.items()})
    listener = {"name": "a", "hostname": "gate.test", "port": 443, "protocol": "HTTPS"}
    listener["tls"] = {"certificateRefs": [{"name": "gate"}]}
    await rig.put(
        "Gateway",
        "gate",
        metadata={"annotations": {ISSUER_ANNOTATION: "ca", "wherry.io/address": "shared"}},
        spec={"gatewayClassName": "wherry", "listeners": [listener]},
    )
    async with stage.controller():
        await stage.reaches("web", "Issued")
        await stage.reaches("gate", "Issued")
        assert (await stage.served("web.test"))[0] == "403"
        assert (await stage.served("gate.test"))[0] == "404"
        for url, status in {
            f"web.test{TOKEN}": "200",
            f"https://web.test{TOKEN}": "200",
            "web.test/": "308",
            f"web.test{TOKEN}/more": "404",
            f"web.test{TOKEN}%3Cb%3E": "404",
            f"https://web.test{TOKEN}/../../../admin": "403",
            f"other.test{TOKEN}": "404",
        }.items():
            seen = await rig.ask(url)
            assert (seen["status"], seen.get("to")) == (status, None), url
        await stage.ingress("other/web", "web.test")
        assert "namespace shop also" in await stage.reaches("web", "HostOfOtherNamespace", "other")
    assert stage.authority.orders == 2


@on_stage
@pytest.mark.release
async def test_failed_order_backoff_survives_restart_and_renewal_fails_no_request(stage):
    authority = stage.authority
    authority.zone.unknown.add("web.test")
    await stage.issuer()
    await stage.ingress("web", "web.test")
    async with stage.controller():
        message = await stage.reaches("web", "OrderFailed")
    assert "[web.test] acme: error: 400" in message
    authority.zone.unknown.clear()
    async with stage.controller():
        await stage.ingress("next", "next.test")
        await stage.reaches("next", "Issued")  # so this controller has had time to order both
        assert (authority.orders, await stage.reaches("web", "OrderFailed")) == (2, message)
        await stage.rig.api.delete(kinds.INGRESS, "next", "shop")
        await stage.jump(120)
        await stage.reaches("web", "Issued")
        first = await stage.served("web.test")

        answers = Counter()

        async def client():
            while len(answers) < 2 or min(answers.values()) < 20:
                answers[await stage.verified("web.test")] += 1
                await asyncio.sleep(0.02)

        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            for _ in range(4):
                tasks.create_task(client())
            await eventually(lambda: answers[first] >= 20 if answers else False)
            await stage.jump(61 * DAY_S)
        assert [status for status, _ in answers] == ["200", "200"]
        # To this clock the new certificate is due too; the back-off prevents a storm of orders.
        await stage.reaches("web", "BackOff")
    assert authority.orders == 4
    assert authority.log.read_text().count("There are now 1 accounts") == 1
    assert "There are now 2 accounts" not in authority.log.read_text()


@on_stage
async def test_dns01_with_wrong_credentials_is_tried_again_when_they_change(stage):
    solver = {
        "nameserver": stage.authority.dns,
        "tsigAlgorithm": "HMACSHA256",
        "tsigKeyName": "acme",
        "tsigSecretSecretRef": {"name": "zone", "key": "secret"},
    }
    await stage.issuer({"http01": {"ingress": {}}}, {"dns01": {"rfc2136": solver}})
    await stage.ingress("all", "*.home.test")
    async with stage.controller():
        assert "no Secret cert-manager/zone" in await stage.reaches("all", "IssuerNotReady")
        await stage.rig.secret("cert-manager/zone", {"secret": b"d3Jvbmc="})
        assert "REFUSED" in await stage.reaches("all", "OrderFailed")
        await stage.rig.secret("cert-manager/zone", {"secret": f"\ufeff{TSIG_SECRET}\r\n".encode()})
        await stage.reaches("all", "Issued")
        assert (await stage.served("photos.home.test"))[0] == "200"


@on_stage
async def test_lego_reads_no_file_of_the_master_and_no_other_secret_is_replaced(stage):
    file = stage.rig.directory / "passport.json"
    file.write_text("what only the master knows")
    file.parent.chmod(0o755)
    file.chmod(0o644)
    variables = {
        "HYPERONE_PASSPORT_LOCATION": str(file),
    }
    await stage.rig.secret("cert-manager/lego", {k: v.encode() for k, v in variables.items()})
    webhook = {"groupName": "acme.wherry.io", "solverName": "hyperone"}
    await stage.issuer({"dns01": {"webhook": webhook | {"config": {"secretName": "lego"}}}})
    await stage.ingress("web", "web.test")
    await stage.rig.secret("password", {"a": b"b"})
    await stage.ingress("password", "password.test")
    async with stage.controller():
        assert "no such file or directory" in await stage.reaches("web", "OrderFailed")
        assert "is not of type" in await stage.reaches("password", "OrderFailed")
    assert stage.authority.orders == 0


@on_stage
async def test_issuers_without_email_work_and_a_new_account_key_suits_cert_manager(stage):
    await stage.rig.secret("cert-manager/old-account", {"tls.key": create_key()})
    for name in ("new", "old", "wrong"):
        body = stage.authority.issuer(name)
        del body["spec"]["acme"]["email"]
        if name == "wrong":
            del body["spec"]["acme"]["caBundle"]
        await stage.rig.api.create(CLUSTER_ISSUER, json.dumps(body).encode())
        await stage.ingress(name, f"{name}.test", **{ISSUER_ANNOTATION: name})
    async with stage.controller():
        assert "cannot register an account" in await stage.reaches("wrong", "OrderFailed")
        await stage.reaches("new", "Issued")
        await stage.reaches("old", "Issued")
    made = json.loads(await stage.rig.api.get(kinds.SECRET, "new-account", "cert-manager"))
    assert isinstance(public_key_of(base64.b64decode(made["data"]["tls.key"])), rsa.RSAPublicKey)
