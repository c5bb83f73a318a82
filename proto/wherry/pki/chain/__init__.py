"""Judges a server's certificate chain by the rules of Go's `crypto/x509` (ADR 167).

`verify` is the entry, and `wherry.pki.server_trust` its only caller. Where following Go exactly
would take much code for a form that no CA issues, these modules refuse.
"""
