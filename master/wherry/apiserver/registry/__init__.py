"""The registry: Kubernetes' verbs on objects, performed as transactions on the store.

registry, parts, config          `Registry`, and the dependencies that its verbs share
create, change, remove           one verb each: its steps in order
prepare, managed, deletion,
request, namespace_content       the steps: metadata and validation, field managers, finalizers
allocator                        cluster IPs and node ports
subresources/                    binding, eviction, scale, token and others
write, essential                 runs a plan as one transaction; the writes that a full store allows
read, revision, compaction       get, list and watch with resourceVersion semantics
versions, custom/                kinds with several versions; custom resources
local_api                        the client's `Api` over a registry in the same process
"""
