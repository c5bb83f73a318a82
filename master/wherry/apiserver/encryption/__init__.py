"""Encryption at rest: `config` reads the file, `providers` encrypt, `store` applies them."""
