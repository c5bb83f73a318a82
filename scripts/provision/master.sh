#!/usr/bin/env bash
# Makes this host a cluster of its own: master and node. More nodes join it by node.sh.
# Settings: see common.sh. At the end it prints what a node needs to join, unless WHERRY_HIDE_TOKEN is set.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"

install_wherry "$@"

# Name and address may be those of an earlier run; `wherry up` describes itself in its lock file.
field() { "$root/.venv/bin/python" -c 'import json, sys; print(json.loads(input())[sys.argv[1]])' "$1"; }
data=$(tr -d '\n' < /etc/wherry/installed.json | field dataDir)
name=$(field name < "$data/lock")
address=$(field address < "$data/lock")

deadline=$((SECONDS + timeout))
until kubectl --kubeconfig "$data/admin.kubeconfig" wait --for=condition=Ready "node/$name" \
  --timeout=10s >/dev/null 2>&1; do
  [ "$SECONDS" -lt "$deadline" ] || fail "node $name is not Ready after $timeout s: see wherry status"
  sleep 0.2
done

say "ready; the administrator's kubeconfig is $data/admin.kubeconfig"
if [ -z "${WHERRY_HIDE_TOKEN:-}" ]; then
  say "a node joins with: WHERRY_MASTER=$address WHERRY_TOKEN=$(cat "$data/join.token") scripts/provision/node.sh"
fi
