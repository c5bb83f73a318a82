"""The reader that the manifests directory, the test kit and the dashboard share."""

import pytest

from wherry.system.manifest import parse_manifest


@pytest.mark.parametrize(
    ("text", "items"),
    [
        ("", []),
        ("---\n# nothing\n---\n", []),
        ("\ufeffa: 1\r\n---\r\nb: 2\r\n", [({"a": 1}, 1), ({"b": 2}, 3)]),
        ("{kind: PodList, items: [{a: 1}, {kind: List, items: [2]}]}", [({"a": 1}, 1), (2, 1)]),
        ("{kind: AllowList, items: 3}", [({"kind": "AllowList", "items": 3}, 1)]),
        ('\ufeff{\n\t"a": "\\ud83d\\ude80"}', [({"a": "\N{ROCKET}"}, 1)]),
    ],
)
def test_manifest_items_are_parsed_with_their_line_numbers(text: str, items: list[object]) -> None:
    assert parse_manifest(text) == items


def test_a_repeated_key_is_a_warning_in_json_and_an_error_in_yaml() -> None:
    warnings: list[str] = []
    assert parse_manifest('{"a": 1, "a": 2}', warnings.append) == [({"a": 2}, 1)]
    assert len(warnings) == 1
    with pytest.raises(ValueError, match='line 2: key "a" already set'):
        parse_manifest("a: 1\na: 2")
