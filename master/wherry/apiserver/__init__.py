"""The API server: REST and gRPC in front of one registry.

Begin with `verbs.py`, the interface between the listeners and the registry. Then follow one request
from `rest/handler.py` to `registry/create.py`.

A request passes these parts in order, as one `ApiRequest` (`verbs.py`):

    rest, grpc    the listeners, which parse paths and messages; `bodies` decodes objects, patches
    access        authentication and authorization
    filters       impersonation, `audit` and `flowcontrol`, in the same order for both listeners
    registry      creates, changes, deletes and reads objects; each write is one `write_plan`
    admission     plugins that change or refuse an object on its way into the store
    apply         field managers and server-side apply
    encryption    of the values in the store
    cache         one watch on the store, from which lists and watches are answered

Other requests go to `documents` (discovery, OpenAPI), `tunnel` (logs, exec, proxy, usage) or
`aggregation` (APIServices). `serving` and `command` make the process. The rules of each kind are in
`wherry.kinds`. The contract `apiserver` in pyproject.toml says which package may import which.
"""
