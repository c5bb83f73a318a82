#!/usr/bin/env bash
# Runs `wherry install` from this checkout. Sourced by master.sh and node.sh, whose arguments are
# further flags of that command.
#
# Settings, from the environment:
#   WHERRY_NAME       this host's name in the cluster (default: its host name)
#   WHERRY_ADDRESS    the address at which the other hosts reach it (default: the default route's)
#   WHERRY_MIRROR     HOST:PORT of an image registry to use instead of every public one
#   WHERRY_TIMEOUT    how many seconds the processes may take to come up (default: 180)
#
# Safe to run again: that upgrades the host, and keeps the settings that are not given.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
timeout=${WHERRY_TIMEOUT:-180}

say() { echo "provision: $*"; }
fail() { echo "provision: $*" >&2; exit 1; }

[ "$(id -u)" = 0 ] || fail "run this as root"

install_wherry() {
  local flags=(--timeout "$timeout")
  [ -z "${WHERRY_NAME:-}" ] || flags+=(--name "$WHERRY_NAME")
  [ -z "${WHERRY_ADDRESS:-}" ] || flags+=(--address "$WHERRY_ADDRESS")
  [ -z "${WHERRY_MIRROR:-}" ] || flags+=(--registry-mirror "$WHERRY_MIRROR")
  say "Python environment"
  # A checkout that was copied from Windows has no executable bits.
  bash "$root/scripts/packages" base
  bash "$root/scripts/env" runtime
  "$root/.venv/bin/wherry" install "${flags[@]}" "$@"
}
