"""Parses the YAML and JSON files that an administrator gives the agent."""

import logging
from typing import TypeVar

from wherry.api.errors import ConfigError
from wherry.process.config_file import parse_config

log = logging.getLogger(__name__)
T = TypeVar("T")


def parse_file(data: bytes, shape: type[T]) -> T:
    """Return the file's only document; an empty file is an empty mapping.

    Raises:
        ConfigError: it is no YAML, or not of this shape.
    """
    try:
        return parse_config(data, shape, log.warning)
    except ValueError as error:
        raise ConfigError(str(error)) from error
