"""`wherry rotate`: replaces the join token, the ServiceAccount key or the authority (ADR 143).

steps.py                   the steps of each rotation, its state, and who is next
signing_and_encryption.py  signs the state, and encrypts the new credential for each master
stored_state.py            the state and the masters' reports in the store
credential_files.py        what a step does to a machine's files
master.py                  a master's `wherry up` takes the step when it is its turn
node.py                    a node's `wherry up` takes the step that its Node's annotation names
api_object_updates.py      what a step does to the cluster's objects
retired_credentials.py     a master's copy of the credentials that rotations have retired
coordinator.py             the command, which alone changes the state

`reencryption.py` finishes a rotation of the encryption key, for `wherry secrets-encrypt`.
"""
