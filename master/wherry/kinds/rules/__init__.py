"""Validation and defaulting that kinds share: names, numbers, addresses, selectors, metadata.

A check returns a list of field errors, which become the causes of a response with status 422. Begin
with `fields.py`, which builds these errors. Go on to `validation_table.py` and `defaulting.py`,
with which a kind writes its rules and its defaults as tables.

    names                 names, labels and the rest of an object's metadata
    formats, address      numbers, ports, quantities, IP addresses and CIDRs
    selector, conditions  label selectors, and lists of conditions
    ratchet               lets an update keep an error that the stored object has
    warnings              the warnings that several kinds share
"""
