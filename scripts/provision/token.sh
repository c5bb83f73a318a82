#!/usr/bin/env bash
# On a master: prints a join token for the node WHERRY_NAME. Unlike join.token, it also lets a machine
# take the place of a destroyed one of that name. It prints nothing if this machine has no cluster.
set -euo pipefail
[ ! -e /var/lib/wherry/pki/ca.key ] || /usr/local/bin/wherry token create --node "${WHERRY_NAME:?}"
