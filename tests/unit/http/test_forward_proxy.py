"""Which proxy the environment names for a server."""

import pytest

from wherry.api.errors import ConfigError
from wherry.http.forward_proxy import parse_proxy, proxy_from_environment


@pytest.mark.parametrize(
    ("server", "exempt", "is_proxied"),
    [
        ("https://api.example", "", True),
        ("http://api.example", "", False),
        ("https://127.0.0.1:6443", "", False),
        ("https://localhost", "", False),
        ("https://[::1]:6443", "", False),
        ("https://api.example", "other, .example", False),
        ("https://api.example", "example", False),
        ("https://badexample", "example", True),
        ("https://api.example:6443", "api.example:6443", False),
        ("https://api.example:6443", "api.example:443", True),
        ("https://192.0.2.7", "192.0.2.0/24", False),
        ("https://192.0.2.7", "*", False),
    ],
)
def test_no_proxy_variable_exempts_matching_servers(
    server: str, exempt: str, is_proxied: bool
) -> None:
    found = proxy_from_environment(server, {"https_proxy": "proxy:3128", "NO_PROXY": exempt})
    assert found == ("proxy:3128" if is_proxied else "")


@pytest.mark.parametrize("url", ["ftp://ann:hunter2@p", "http://ann:hunter2@p:x", "http://"])
def test_invalid_proxy_url_is_not_echoed_in_the_error(url: str) -> None:
    with pytest.raises(ConfigError, match=r"^cannot read the proxy's URL: expected") as raised:
        parse_proxy(url)
    assert "hunter2" not in str(raised.value)
