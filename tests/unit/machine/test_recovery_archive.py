"""The nightly archive of a master, and what `wherry install --restore` decides before it begins."""

import asyncio
from dataclasses import replace

import msgspec
import pytest
from click.testing import CliRunner

from support.store.files import write_member
from wherry.api.errors import ConfigError, UnavailableError
from wherry.cli import install
from wherry.client.clock import SystemClock
from wherry.machine.backup import archive_metadata
from wherry.machine.backup.archive import open_archive
from wherry.machine.backup.last_backup import read_last_backup
from wherry.machine.data_directory import ARCHIVE_FOLDER
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.install.facts import DesiredInstallation, MachineFacts, SoftwareEnvironment
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.recovery.file import parse_location, redact_location
from wherry.machine.recovery.master_archive_hook import send_master_archive

HOST = ClusterHost("m", "127.0.0.1")


@pytest.fixture
def master(tmp_path):
    initialise_cluster(ClusterInitOptions(tmp_path, (HOST,), (HOST,)), now_s=1_800_000_000)
    write_member(tmp_path / "store", count=9, snapshot_at=5)
    start = archive_metadata.LastStart({"name": "m", "address": HOST.address}, str(tmp_path), "/")
    (tmp_path / archive_metadata.LAST_START).write_bytes(msgspec.json.encode(start))
    return tmp_path


async def take(file):
    with open_archive(file) as opened:
        assert "pki/ca.crt" in opened.files
    return "elsewhere"


async def refuse(_file):
    raise UnavailableError("the location is away")


def test_last_backup_is_recorded_only_after_a_successful_upload(master):
    with pytest.raises(UnavailableError):
        asyncio.run(send_master_archive(master, SystemClock(), refuse))
    assert (read_last_backup(master), (master / ARCHIVE_FOLDER).exists()) == (None, False)
    asyncio.run(send_master_archive(master, SystemClock(), take))
    assert read_last_backup(master).file == "elsewhere"
    assert not (master / ARCHIVE_FOLDER).exists()


def test_user_archives_are_not_deleted(master):
    (master / "archive").mkdir()
    (master / "archive/wherry.tar").write_text("the owner's")
    asyncio.run(send_master_archive(master, SystemClock(), take))
    assert (master / "archive/wherry.tar").read_text() == "the owner's"


def test_symlinked_archive_folder_is_rejected_and_not_emptied(master, tmp_path_factory):
    own = tmp_path_factory.mktemp("own")
    (own / "photo").touch()
    (master / ARCHIVE_FOLDER).symlink_to(own)
    with pytest.raises(ConfigError, match="is a link"):
        asyncio.run(send_master_archive(master, SystemClock(), take))
    assert (own / "photo").exists()
    (master / ARCHIVE_FOLDER).unlink()
    asyncio.run(send_master_archive(master, SystemClock(), take))


def test_archive_without_the_ca_key_is_reported_as_a_failure(master):
    (master / "pki/ca.key").unlink()
    with pytest.raises(ConfigError, match=r"archive is incomplete: .*ca\.key is not here"):
        asyncio.run(send_master_archive(master, SystemClock(), take))
    assert read_last_backup(master) is None


def test_a_master_gets_restic_only_with_the_add_on(tmp_path):
    facts = MachineFacts(software=SoftwareEnvironment(directory=tmp_path, python="python3"), now=0)
    wanted = DesiredInstallation(
        settings=None, data_dir=tmp_path, address="", master=True, node=None
    )
    assert "restic" not in facts.missing_programs(wanted)
    assert "restic" in facts.missing_programs(replace(wanted, addons=("helm", "backup")))


@pytest.mark.parametrize("location", ["backups", "/", "s3:https://host", "sftp:-oX=y:/a", "b2:a"])
def test_invalid_backup_location_is_rejected(location):
    with pytest.raises(ConfigError, match="is not a valid location: write s3:"):
        parse_location(location)


def test_a_password_in_a_url_is_not_shown():
    assert redact_location("rest:https://me:a@b:c@nas:8000/x") == "rest:https://me:***@nas:8000/x"
    assert redact_location("s3:http://nas:9000/x") == "s3:http://nas:9000/x"


@pytest.mark.parametrize("flags", [["--keep-nodes"], ["--force"]])
def test_restore_options_require_the_restore_flag(flags):
    done = CliRunner().invoke(install.command, [*flags, "--dry-run"])
    assert "need --restore SOURCE" in done.output
