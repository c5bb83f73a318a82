"""Validation skips the token volume that admission adds, so that must deserve it."""

from wherry.kinds.pod.overlapping_paths import overlapping_path_warnings
from wherry.kinds.pod.token_volume import is_token_source, new_token_source
from wherry.kinds.pod.volume import _check_projected


def test_token_volume_passes_the_checks_that_it_skips():
    projected = new_token_source()
    projected["sources"].reverse()
    assert not is_token_source(projected)
    assert _check_projected("projected", projected) == []
    assert list(overlapping_path_warnings({"projected": projected})) == []


def test_changed_token_volume_is_checked():
    projected = new_token_source()
    projected["sources"][0]["serviceAccountToken"]["path"] = "../token"
    assert _check_projected("projected", projected)
