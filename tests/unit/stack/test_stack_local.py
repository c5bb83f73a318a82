"""Which local files a Compose file can have read."""

import os

import pytest

from support.clients.stack import write
from wherry.stack.local_files import MAX_BYTES, ReadablePaths
from wherry.stack.model import LocalFile, LocalFolder, MissingPath, OutsidePath, UnusablePath


@pytest.fixture
def home(tmp_path):
    write(tmp_path, {"key": "private", "p/conf/a/b": "1", "p/leak/a": "", "p/loop/a": ""})
    write(tmp_path, {"p/big/a": "x" * MAX_BYTES, "p/big/b": "x"})
    (tmp_path / "p/link").symlink_to("../key")
    (tmp_path / "p/up").symlink_to("..")
    (tmp_path / "p/leak/link").symlink_to("../../key")
    (tmp_path / "p/loop/self").symlink_to(".")
    os.mkfifo(tmp_path / "p/pipe")
    return tmp_path


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("p/conf", LocalFolder({"a/b": LocalFile(b"1")})),
        ("p/no", MissingPath()),
        ("key", OutsidePath()),
    ],
)
def test_local_path_is_read_as_file_folder_or_missing(home, path, found):
    assert ReadablePaths(home / "p", home).read(home / path) == found


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("link", "--upload"),
        ("up/key", "--upload"),
        ("leak", "--upload"),
        ("loop", "symbolic links"),
        ("pipe", "not a regular file"),
        ("big", "1 MB"),
    ],
)
def test_unsafe_or_unusable_local_paths_are_not_uploaded(home, path, reason):
    found = ReadablePaths(home / "p", home).read(home / "p" / path)
    assert isinstance(found, UnusablePath)
    assert reason in found.reason


def test_home_directory_files_are_unreadable_unless_explicitly_allowed(home):
    assert isinstance(ReadablePaths(home, home).read(home / "key"), UnusablePath)
    assert ReadablePaths(home, home, [home / "key"]).read(home / "key") == LocalFile(b"private")
