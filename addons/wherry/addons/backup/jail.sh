#!/bin/sh
# Fills /jail, the root directory in which copy.sh runs restic; copy_pods.py has the reason.
# It gets restic, a shell for the way to ssh, and what restic needs to find and trust a server.
set -eu
cd /jail
mkdir bin data dev repository ssh tmp
mkdir -p etc/backup

copy() {
  for file in "$@"; do
    [ ! -f "$file" ] || { mkdir -p ".${file%/*}" && cp -L "$file" ".$file"; }
  done
}

cp -L "$(command -v restic)" /bin/sh /bin/cat bin/
# The C library: musl is one file, and glibc is a loader and libc.
copy /lib/ld-musl-* /lib/ld-linux* /lib64/ld-linux* /lib/*/libc.so.* /lib64/libc.so.*
copy /etc/hosts /etc/resolv.conf /etc/passwd /etc/group /etc/ssl/certs/ca-certificates.crt
: > dev/null # the input of a shell's background command
echo '/bin/cat /ssh/from & exec /bin/cat > /ssh/to' > bin/to-ssh
