"""Whom a certificate of the cluster's CA authenticates."""

import asyncio
from dataclasses import replace

import grpc
import pytest

from support.apiserver.world import running_apiserver
from support.pki import drafts
from support.pki.certificates import TestPki
from wherry.api.errors import UnavailableError
from wherry.client.credentials import StaticCredentials
from wherry.client.rest import RestApi
from wherry.pki.certificates import identity, issue
from wherry.pki.subject import Subject


def test_the_last_common_name_is_the_user():
    assert identity(drafts.leaf(None, subject=drafts.name("Users", "ann")).sign()) == ("ann", ())


@pytest.mark.parametrize("client", [True, False])
def test_serving_only_certificate_does_not_authenticate_as_a_node(tmp_path, client):
    """`kubelet-serving` gives operators certificates with a node's subject."""
    pki = TestPki(tmp_path)
    subject = Subject("system:node:n1", ("system:nodes",), ("a.b.svc",), server=True, client=client)
    pair = issue(pki._ca, subject, now_s=pki._now_s)

    async def rest_answers(running):
        own = StaticCredentials(certificate=pair.certificate, key=pair.key)
        async with RestApi(replace(running.client_config, credentials=own)) as api:
            try:
                return bool(await api.request("GET", "/version"))
            except UnavailableError:
                return False

    async def grpc_answers(running):
        own = grpc.ssl_channel_credentials(pki.ca.read_bytes(), pair.key, pair.certificate)
        async with grpc.aio.secure_channel(running.grpc_address, own) as channel:
            code = await channel.unary_unary("/grpc.health.v1.Health/Check")(b"").code()
        return code is not grpc.StatusCode.UNAVAILABLE

    async def main():
        async with running_apiserver(pki) as running:
            return await rest_answers(running), await grpc_answers(running)

    assert asyncio.run(main()) == (client, client)
