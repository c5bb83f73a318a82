"""The path at which a webhook is called."""

import pytest

from wherry.apiserver.tunnel.webhook_https_client import OutboundBackend


@pytest.mark.parametrize(
    ("written", "called"),
    [
        ("", "/"),
        ("//", "/"),
        ("//validate", "/validate"),  # as envtest writes it; Go's servers answer that with 307
        ("/a//b/./c/../d", "/a/b/d"),
        ("/validate/", "/validate/"),
    ],
)
def test_the_path_is_cleaned(written: str, called: str) -> None:
    assert OutboundBackend.from_config({"url": f"https://127.0.0.1:9443{written}"}).path == called
    assert (
        OutboundBackend.from_config(
            {"service": {"namespace": "a", "name": "b", "path": written}}
        ).path
        == called
    )
