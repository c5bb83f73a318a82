"""Which login of an imagePullSecret is shown to which registry."""

import base64
import json

import pytest

from wherry.agent.images.docker_config import credentials_from_secret


def secret(**auths: dict[str, str]) -> dict[str, str]:
    text = json.dumps({"auths": auths})
    return {".dockerconfigjson": base64.b64encode(text.encode()).decode()}


@pytest.mark.parametrize(
    ("server", "image", "shown"),
    [
        ("https://index.docker.io/v1/", "nginx:1", True),
        ("docker.io", "library/nginx", True),
        ("docker.io", "docker.io/library/nginx", True),
        ("docker.io", "registry.example.com/nginx", False),
        ("docker.io/library", "nginx", True),
        ("gcr.io/v2/p", "gcr.io/p/i", True),
        ("gcr.io/p/", "gcr.io/p2/i", False),
        ("gcr.io", "gcr.io/p/i", True),
        ("eu.gcr.io", "gcr.io/p/i", False),
        ("gcr.io", "eu.gcr.io/p/i", False),
        ("*.gcr.io", "eu.gcr.io/p/i", True),
        ("*.gcr.io", "a.b.gcr.io/p/i", False),
        ("my-example.com", "example.com/i", False),
        ("localhost", "localhost/i", True),
        ("http://localhost:5000", "localhost:5000/i", True),
        ("localhost:5001", "localhost:5000/i", False),
        ("example.com/team-a", "example.com/team-a/i", True),
        ("example.com/team-a", "example.com/team-b/i", False),
    ],
)
def test_pull_credentials_are_used_only_for_their_own_registry(
    server: str, image: str, *, shown: bool
) -> None:
    found = credentials_from_secret(secret(**{server: {"username": "u", "password": "p"}}), image)
    assert [login.username for login in found] == (["u"] if shown else [])


def test_most_specific_pull_credentials_are_tried_first() -> None:
    auth = base64.b64encode(b"inner:word:2").decode()
    data = secret(**{"example.com": {"username": "outer"}, "example.com/a": {"auth": auth}})
    found = credentials_from_secret(data, "example.com/a/i")
    assert [(login.username, login.password) for login in found] == [
        ("inner", "word:2"),
        ("outer", ""),
    ]


@pytest.mark.parametrize("raw", ["!", base64.b64encode(b"[]").decode(), ""])
def test_malformed_pull_secret_yields_no_credentials(raw: str) -> None:
    assert credentials_from_secret({".dockerconfigjson": raw}, "nginx") == []
    assert credentials_from_secret({}, "nginx") == []
