"""The addresses behind Services: EndpointSlices and Endpoints.

Begin with `slices.py`, which keeps the EndpointSlices of each Service with a selector. It takes
their zone and node hints from `topology_hints.py`. Two more controllers build on it.
`legacy_endpoints.py` keeps the older Endpoints object of the same Services. `mirroring.py` copies
the Endpoints of Services without a selector into EndpointSlices.
"""
