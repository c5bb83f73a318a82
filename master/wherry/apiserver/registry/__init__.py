"""The registry: Kubernetes' verbs on objects, performed as transactions on the store.

Begin with `registry.py`, which implements the verbs. Then follow one of them from `create.py` to
`write.py`.

    registry, dependencies, config      `Registry`, and the dependencies that its verbs share
    create, update, delete              one verb each: its steps in order
    request_options, prepare            the first steps: options, metadata and validation
    field_management, sent_fields       field managers
    graceful_deletion                   grace periods and finalizers
    side_effects                        what goes with a write: leases, addresses, default objects
    allocator                           cluster IPs and node ports
    subresources/                       binding, eviction, scale, token and others
    write, write_author                 runs a plan as one transaction
    full_store_writes, pacing           the writes that a full store allows, and how fast
    read, current_revision, compaction  get, list and watch with resourceVersion semantics
    versions, custom/                   kinds with several versions; custom resources
    local_api                           the client's `Api` over a registry in the same process
"""
