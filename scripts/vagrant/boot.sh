#!/usr/bin/env bash
# The first process of a guest under Vagrant's Docker provider: prepares the mounts, and becomes systemd.
set -euo pipefail

# The container's own cgroups, which Docker mounts read-only.
for mount in $(findmnt --noheadings --list --submounts --output TARGET /sys/fs/cgroup); do
  mount -o remount,bind,rw "$mount"
done

# The kernel is the host's: of its settings, the guest changes only those of its own network.
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys

mount --make-rshared /   # for volumes with mountPropagation

# Services need br_netfilter. The host's modules are out of reach, but its kernel loads that one
# for a rule with the match physdev.
if [ ! -e /proc/sys/net/bridge ] && iptables -A FORWARD -m physdev --physdev-is-bridged; then
  iptables -D FORWARD -m physdev --physdev-is-bridged
fi

exec /sbin/init
