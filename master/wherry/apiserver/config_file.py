"""Reads the YAML files that flags of the API server name."""

from pathlib import Path
from typing import TypeVar

import msgspec

from wherry.api import yaml_text
from wherry.api.errors import ConfigError, UnreadableError
from wherry.process.text import read_text

T = TypeVar("T")


def read_config(path: Path, kind: type[T]) -> T:
    """Return a file as a struct.

    Raises:
        ConfigError: it is none; the message names the file and the field.
    """
    try:
        value, repeated = yaml_text.decode(read_text(path).encode())
        if repeated:
            raise ConfigError(f"cannot use {path}: {repeated[0]}")
        return msgspec.convert(value, kind)
    except (UnreadableError, msgspec.ValidationError) as error:
        raise ConfigError(f"cannot use {path}: {error}") from error
