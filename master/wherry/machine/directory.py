"""The default data directory, which on an installed machine is that of the installation."""

import os
from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.machine.install import paths
from wherry.machine.install.record import parse_record


def own_directory() -> Path:
    """Return the default data directory of `wherry up`: a system one for root, else `~/.wherry`."""
    if os.geteuid() != 0:
        return Path.home() / ".wherry"
    return installed_directory() or paths.DATA


def default_directory() -> Path:
    """Return the default of `--data-dir` for all commands other than `wherry up`.

    Raises:
        ConfigError: the only cluster here is an installed one, and the user is not root.
    """
    own, installed = own_directory(), installed_directory()
    if installed not in (None, own) and paths.LAUNCHER.exists() and not os.path.exists(own):  # noqa: PTH110  # never raises
        raise ConfigError(
            f"Wherry is installed here, and {installed} is root's: run this with sudo"
        )
    return own


def installed_directory(record: Path = paths.RECORD) -> Path | None:
    """Return the data directory that `wherry install` has recorded; None without a readable record."""
    try:
        return Path(parse_record(record.read_bytes()).data_dir)
    except (OSError, ConfigError):
        return None


def is_installed(directory: Path) -> bool:
    """Tell whether `directory` is the installed service's data directory, resolving symlinks."""
    installed = installed_directory()
    return (
        installed is not None
        and paths.LAUNCHER.exists()
        and installed.resolve() == directory.resolve()
    )
