"""The reader of the files that flags of the API server name."""

from wherry.process.config_file import read_config

__all__ = ["read_config"]
