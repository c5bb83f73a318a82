"""The files that a backup saves although no flag names them."""

from pathlib import Path

from wherry.machine.backup.archive_metadata import LastStart
from wherry.machine.backup.file_collection import BackupFileCollection

ALWAYS = (
    *("pki/ca.key", "encryption.yaml", "tokens.csv", "join.token", "admin.kubeconfig"),
    *("cluster.yaml", "machine.yaml", "manifests/shop.yaml"),
    *("agent/pod-manifests/web.yaml", "agent/registries.yaml"),
)


def test_keys_and_settings_are_saved_and_logs_are_not(tmp_path: Path) -> None:
    for name in (*ALWAYS, "logs/store.log"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    saved = BackupFileCollection(tmp_path, LastStart({}, str(tmp_path), str(tmp_path))).files
    assert saved == {name: name.encode() for name in ALWAYS}
