"""Add-ons in a lab. An add-on needs a module here only for an image, or to be waited for.

Begin with `enable.py`, which enables an add-on on each master and describes what such a module has.
Each other module is named after its add-on; `ingress.py` is an example.
"""
