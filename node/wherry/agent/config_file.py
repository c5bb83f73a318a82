"""Parses the YAML and JSON files that an administrator gives the agent."""

from typing import TypeVar

import msgspec

from wherry.api.errors import ConfigError, UnreadableError
from wherry.api.objects.view import null_free
from wherry.process.text import decode

T = TypeVar("T")


def parse_file(data: bytes, shape: type[T]) -> T:
    """Return the file's only document; an empty file is an empty mapping.

    Raises:
        ConfigError: it is no YAML, or not of this shape.
    """
    from wherry.api import yaml_text

    try:
        documents = [
            d.value for d in yaml_text.decode_all(decode(data).encode()) if d.value is not None
        ]
        if len(documents) > 1:
            raise ConfigError(f"expected one document, found {len(documents)}")
        return msgspec.convert(null_free(documents[0]) if documents else {}, shape)
    except (ValueError, UnreadableError, msgspec.ValidationError) as error:
        raise ConfigError(str(error)) from error
