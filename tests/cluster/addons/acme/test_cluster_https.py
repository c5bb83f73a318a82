"""A Compose service gets HTTPS from pebble, through the ingress' real pods."""

import json
import re
import sys

import pytest

from lablib.kubectl import debian_build
from lablib.ranges import ROOT_HOST
from support.clusters.lab import Kubectl, call, running_lab
from support.network.pebble import pebble
from support.programs import CONDA_FORGE
from support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.needs("lego", "pebble")]
COMPOSE = """\
services:
  photos:
    image: nginx
    labels:
      wherry.io/https: photos.test
"""


def test_a_label_gives_a_service_a_certificate_that_curl_accepts(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(CONDA_FORGE), prepend=":")
    size = ("--masters", "1", "--nodes", "1", "--no-demo", "--enable", "ingress,acme")
    with running_lab(*size) as (lab, printed):
        address = re.search(r"Gateways are at ([\d.]+)", printed)[1]
        bridge = f"{address.rpartition('.')[0]}.{ROOT_HOST}"
        kubectl = Kubectl(debian_build(), lab.kubeconfig, "shop")

        def wherry(*arguments):
            command = [sys.executable, "-m", "wherry.cli", *arguments]
            return call([*command, f"--kubeconfig={lab.kubeconfig}"])

        def curl():
            trust = ("--cacert", tmp_path / "root.pem", "--resolve", f"photos.test:443:{address}")
            return call(["curl", "-sf", "--noproxy", "*", *trust, "https://photos.test/"]).stdout

        with pebble(tmp_path, host=bridge, target=address) as authority:
            (tmp_path / "root.pem").write_text(authority.root)
            (tmp_path / "compose.yaml").write_text(COMPOSE)
            deployed = wherry("stack", "deploy", "-c", tmp_path / "compose.yaml", "shop")
            assert deployed.returncode == 0, deployed.stderr
            assert not curl()
            assert "does not exist" in wherry("why", "-nshop", "ingress/photos-https").stdout
            kubectl("apply", "-f-", stdin=json.dumps(authority.issuer("letsencrypt")))
            until(curl, "the page by HTTPS")
            assert authority.orders == 1
            until(lambda: wherry("why", "-nshop", "ingress/photos-https").returncode == 0, "why")
            assert wherry("stack", "rm", "shop").returncode == 0
            assert kubectl("get", "ingress,secret", "-oname") == "secret/photos-https\n"
