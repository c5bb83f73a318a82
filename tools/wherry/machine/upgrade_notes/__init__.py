"""Names the cluster's objects that an upgrade closes or moves, for the installer's plan.

A function reads the objects as they are before the upgrade, and yields a line for each that will be
treated differently. To add one, list it in `catalogue.py`.

    catalogue        the list of those functions, and what a failure of one becomes
    cluster_objects  what such a function gets
    api_reading      reads the objects from this master's API server
    routes           the routes, Gateways, classes and Services
    fences           the fenced namespaces
"""
