#!/bin/bash
# Runs HAProxy with the files in the archive SOURCE/part-*, and replaces it when they change.
#
#     run.sh SOURCE STATE
#
# 1  a new process takes over the listening sockets of the current one, so no connection is refused
# 2  once it runs, the old one gets SIGUSR1: it accepts no more, and ends with its last connection
#
# The parts are written one by one; gzip's checksum tells when they belong together. The last archive
# that HAProxy accepted stays in STATE, for a restart at a moment when SOURCE is of no use.
# Needs only what HAProxy's image has: bash, tar, gzip and coreutils.

source=$1
cd "$2" || exit
umask 077
readonly MOST_DRAINING=100 DRAIN_S=20 RETRY_S=5
declare -A checked
current='' refused=() draining=() stopping='' retry_at='' revive_at=0
[[ -e /proc/net/if_inet6 ]] && export HAS_IPV6=1

rm -f tick serving && mkfifo tick && exec 4<>tick 5</dev/null || exit
pause() { read -r -t 0.1 -u 4; } # as sleep, without a process
say() { printf '%(%FT%T%z)T %s\n' -1 "$*" >&2; }
alive() { [[ $1 && -e /proc/$1/exe ]]; }

# As a daemon: its start then has an exit status. Also, in the foreground HAProxy 2.6 leaves the shared
# sockets in its epoll set when it stops, and wakes up for each connection of its successors.
launch() {
  local pem sockets=()
  for pem in "${refused[@]}"; do [[ -e $pem ]] && cp files/default.pem "$pem"; done
  alive "$current" && sockets=(-x admin.sock)
  haproxy -D -p haproxy.pid -f files/haproxy.cfg "${sockets[@]}" 3>&1 4<&- 5<&-
}

# The controller checks certificates, but not with this image's OpenSSL. Succeeds if one is refused.
find_refused() {
  local pem found=1
  for pem in files/*.pem; do
    [[ ${checked[$pem]} ]] && continue
    checked[$pem]=1
    printf 'frontend a\n bind unix@unused ssl crt %s\n' "$pem" >check.cfg
    haproxy -c -q -f check.cfg && continue
    say "HAProxy refuses $pem, which gives way to the default certificate"
    refused+=("$pem") found=0
  done
  return $found
}

start() {
  rm -rf files && mkdir files && tar -xzmf "$1" -C files || return
  launch || { find_refused && launch; } || return
  if alive "$current"; then
    kill -USR1 "$current"
    draining+=("$current")
  fi
  read -r current <haproxy.pid
}

update() {
  retry_at=''
  cat "$source"/part-* >new.tgz 2>/dev/null && gzip -t new.tgz 2>/dev/null || return
  if start new.tgz; then
    mv new.tgz good.tgz
    cp files/version serving
    say "HAProxy $current serves version $(<serving)"
  else
    retry_at=$((SECONDS + RETRY_S))
    say "HAProxy does not start with the new files; the last rules stay"
  fi
}

revive() {
  if [[ $current ]]; then
    say "HAProxy $current has ended unexpectedly, and its connections with it"
    current=''
  fi
  [[ -e good.tgz ]] && ((SECONDS >= revive_at)) || return
  start good.tgz || revive_at=$((SECONDS + RETRY_S))
}

# At each pass, so that the pid of a process that has ended is not taken for another's.
prune() {
  local pid left=()
  for pid in "${draining[@]}"; do alive "$pid" && left+=("$pid"); done
  draining=("${left[@]}")
}

drain() {
  while prune && ((${#draining[@]} && SECONDS < deadline)); do pause; done
}

trap 'stopping=1' TERM INT USR1 # the image's stop signal is SIGUSR1
until [[ $stopping ]]; do
  # Each change replaces the file. Holding the old one open keeps its inode from being used again.
  if [[ -e $source/part-0 && ! $source/part-0 -ef /proc/$$/fd/5 ]]; then
    exec 5<"$source/part-0" && update
  elif [[ $retry_at ]] && ((SECONDS >= retry_at)); then
    update
  fi
  alive "$current" || revive
  prune
  if ((${#draining[@]} > MOST_DRAINING)); then
    say "too many HAProxy processes drain; closing the connections of the oldest"
    kill -TERM "${draining[0]}"
  fi
  pause
  [[ -e /proc/$PPID || $PPID == 0 ]] || stopping=1
done

deadline=$((SECONDS + DRAIN_S))
alive "$current" && start good.tgz # a process that drains needs a successor
drain
if alive "$current"; then
  kill -USR1 "$current"
  draining+=("$current")
fi
drain
((${#draining[@]} == 0)) || kill -KILL "${draining[@]}"
