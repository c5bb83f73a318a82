"""Serves custom resources with the registry of the built-in kinds (ADR 80).

Begin with `crd_tracker.py`, which keeps a watch cache and the catalogue's rows for each
CustomResourceDefinition.

    controller          writes the status of definitions, and deletes the objects of terminating
                        ones
    converting_storage  reads and writes in the version of the request
    selection           field selectors on `selectableFields`
    conversion          converts between versions; `review` has the messages of a conversion webhook
    tracking            tracks field managers, with the calls of that webhook that this needs

Schemas, validation and printer columns are in `wherry.kinds.custom`.
"""
