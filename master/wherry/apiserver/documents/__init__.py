"""Documents about the API: discovery and OpenAPI.

Begin with `discovery.py`, which lists the kinds, verbs and subresources that this server has.
`openapi/` describes their operations and types. Both keep their results in the class of
`document.py`, so a document is computed once and then served as bytes.
"""
