"""The files of deleted local-path volumes; `wherry.api.volumes.kept` has the protocol."""
