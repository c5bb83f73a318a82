"""Which Services sidecars intercept, and which texts a route may put into a request."""

import msgspec
import pytest

from wherry.addons.mesh.routes.route_parts import validate_single_line
from wherry.addons.mesh.routes.selection import why_no_listener
from wherry.api.objects import Service


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"clusterIP": "10.96.0.5"}, ""),
        ({"clusterIP": "None"}, "has no cluster IP"),
        (
            {"clusterIP": "10.96.0.5", "internalTrafficPolicy": "Local"},
            "has internalTrafficPolicy Local",
        ),
    ],
)
def test_headless_and_node_local_services_are_not_intercepted(spec, reason):
    assert why_no_listener(msgspec.convert({"spec": spec}, Service)).partition(",")[0] == reason


@pytest.mark.parametrize(
    "text", ["a\r\nHost: b", "a\0", "a" * 4097], ids=["line break", "NUL", "long"]
)
def test_header_value_with_a_control_character_or_over_4096_characters_is_refused(text):
    assert validate_single_line("a\t" * 2048)
    with pytest.raises(ValueError, match="control character or is too long"):
        validate_single_line(text)
