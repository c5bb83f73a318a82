"""A real HAProxy verifies the certificate of the server that `auth-url` names."""

import asyncio

import pytest

from support.network.ingress_rig import CLOCK, ingress_rig
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject

pytestmark = pytest.mark.needs("haproxy")


def test_a_server_with_another_cas_certificate_or_another_name_decides_no_login():
    now_s = CLOCK.now()
    ca, other = (create_ca(name, now_s=now_s) for name in ("ca", "other"))
    servers = {"right": (ca, "right"), "forged": (other, "forged"), "misnamed": (ca, "right")}

    async def main():
        async with ingress_rig() as rig:
            await rig.secret("ca", {"ca.crt": ca.certificate})
            for name, (issuer, subject) in servers.items():
                pair = issue(issuer, Subject(subject, hosts=(subject,), server=True), now_s=now_s)
                await rig.backend(name, tls=pair.certificate + pair.key)
                notes = {
                    f"{PREFIX}auth-url": f"https://{name}:80/verify",
                    "wherry.io/auth-ca-secret": "ca",
                }
                to = {"service": {"name": "a", "port": {"number": 80}}}
                rule = {"host": name, "http": {"paths": [{"path": "/", "backend": to}]}}
                await rig.put(
                    "Ingress", name, metadata={"annotations": notes}, spec={"rules": [rule]}
                )
            async with rig.running():
                seen = [await rig.ask(f"{name}/", headers={"cookie": "200"}) for name in servers]
                return [each["status"] for each in seen]

    assert asyncio.run(main()) == ["200", "500", "500"]
