"""The lab finds its images' packages on a host whose apt knows only another release."""

import platform

import pytest

from lablib.images import apt_index, debian, recipes
from lablib.shell import attempt

pytestmark = pytest.mark.release


@pytest.fixture
def debian_13_host(tmp_path, monkeypatch):
    """Make the real apt of this machine, and its os-release, those of Debian 13."""
    settings = (option[2:].partition("=") for option in apt_index.index_of("trixie").options)
    (config := tmp_path / "apt.conf").write_text(
        "".join(f'{name} "{value}";\n' for name, _, value in settings)
    )
    monkeypatch.setenv("APT_CONFIG", str(config))
    release = {"ID": "debian", "VERSION_CODENAME": "trixie"}
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: release)
    apt_index.index_of.cache_clear()
    yield
    apt_index.index_of.cache_clear()


def test_packages_of_the_images_are_found_on_debian_13(debian_13_host, tmp_path):
    assert "Version" not in attempt(["apt-cache", "show", "python3.11"]).stdout
    names = {*recipes.BASE, *(name for recipe in recipes.RECIPES for name in recipe.packages)}
    versions = debian.candidates(names)
    assert versions["python3.11"].startswith("3.11.")
    assert debian.download({"libssl3": versions["libssl3"]}, tmp_path)["libssl3"].exists()
