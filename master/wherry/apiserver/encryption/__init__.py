"""Encryption at rest: encrypts the values that the API server writes to the store.

Begin with `store.py`, a wrapper of the store that encrypts and compresses values. `config.py` reads
the EncryptionConfiguration, which says which providers are used for which keys. `providers.py`
implements the providers. `reencryption.py` rewrites the values that are not encrypted as the
configuration asks.
"""
