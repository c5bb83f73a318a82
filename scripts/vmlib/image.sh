#!/usr/bin/env bash
# The two steps that make the machines' disk. image.py calls them as root, each in a mount namespace
# of its own: what is mounted here is gone with the script, whatever happened.
#   image.sh tree TREE DEBS            Debian 12 as a small server has it, with what every node needs
#   image.sh disk TREE WORK PROJECT    on top of it the Python environment; WORK/{disk.raw,vmlinuz,initrd.img,key}
set -euo pipefail

server=(nfs-kernel-server linux-image-cloud-amd64 initramfs-tools openssh-server sudo apparmor ifupdown iputils-ping curl)

# inside TREE COMMAND...
inside() {
  local tree=$1
  shift
  env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
    APT_CONFIG=/run/apt.conf chroot "$tree" "$@"
}

# Where this machine's apt gets the packages of a release.
mirror() {
  apt-get indextargets --format '$(REPO_URI)' "Codename: $1" 'Created-By: Packages' | sort -u | head -1
}

make_tree() {
  local tree=$1 debs=$2 debian security
  debian=$(mirror bookworm)
  security=$(mirror bookworm-security)
  [ -n "$debian" ] || { echo "apt knows no mirror of Debian 12 (bookworm)" >&2; exit 1; }
  mkdir -p "$debs"
  debootstrap --variant=minbase --cache-dir="$debs" \
    --include=ca-certificates,systemd,systemd-sysv,udev,dbus,kmod bookworm "$tree" "$debian"

  # /run is not part of the disk: this machine's own settings of apt go there, proxies included.
  mount -t tmpfs tmpfs "$tree/run"
  mount -t proc proc "$tree/proc"
  mkdir "$tree/run/debs"
  mount --bind "$debs" "$tree/run/debs"
  { apt-config dump Acquire
    echo 'Dir::Cache::archives "/run/debs"; APT::Keep-Downloaded-Packages "true"; APT::Sandbox::User "root";'
    echo 'DPkg::Options { "--force-unsafe-io"; };'
  } > "$tree/run/apt.conf"
  cat /etc/resolv.conf > "$tree/run/resolv.conf"
  ln -sf /run/resolv.conf "$tree/etc/resolv.conf"
  cp /etc/hosts "$tree/etc/hosts"
  { echo "deb $debian bookworm main"
    echo "deb $debian bookworm-updates main"
    [ -z "$security" ] || echo "deb $security bookworm-security main"
  } > "$tree/etc/apt/sources.list"
  printf '#!/bin/sh\nexit 101\n' > "$tree/usr/sbin/policy-rc.d"   # no service starts while it is installed
  chmod +x "$tree/usr/sbin/policy-rc.d"
  # The initrd holds what a virtual disk needs and no more: an emulated processor unpacks it.
  mkdir -p "$tree/etc/initramfs-tools/conf.d"
  echo MODULES=list > "$tree/etc/initramfs-tools/conf.d/wherry"
  inside "$tree" apt-get -qq update
  inside "$tree" apt-get -qq -o Dpkg::Use-Pty=0 install --yes --no-install-recommends "${server[@]}"
  cp "$(dirname "$0")/../packages" "$tree/run/packages"
  inside "$tree" /run/packages node
  # The last one: it takes /etc/resolv.conf over.
  inside "$tree" apt-get -qq -o Dpkg::Use-Pty=0 install --yes --no-install-recommends systemd-resolved
  printf 'virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n' >> "$tree/etc/initramfs-tools/modules"
  inside "$tree" update-initramfs -u -k all
  settle_tree "$tree"
}

# What a machine has before anybody has logged in.
settle_tree() {
  local tree=$1
  rm -rf "$tree/usr/sbin/policy-rc.d" "$tree"/var/lib/apt/lists/* "$tree"/var/cache/apt/*.bin
  : > "$tree/etc/machine-id"
  # No machine reaches the internet, and none is to wait for it.
  echo 'deb http://deb.example.invalid/debian bookworm main' > "$tree/etc/apt/sources.list"
  echo '127.0.0.1 localhost' > "$tree/etc/hosts"
  echo '/dev/vda / ext4 errors=remount-ro 0 1' > "$tree/etc/fstab"
  # eth0 is the way in from the host, with the same address on every machine, as VirtualBox has it.
  printf 'auto lo\niface lo inet loopback\n\nauto eth0\niface eth0 inet static\n  address 10.0.2.15/24\n  gateway 10.0.2.2\n' \
    > "$tree/etc/network/interfaces"
  # Debian enables systemd-resolved with its installation; a test does it where it is wanted.
  inside "$tree" systemctl --quiet disable systemd-resolved
  rm -f "$tree/etc/resolv.conf"
  echo 'nameserver 192.168.56.1' > "$tree/etc/resolv.conf"
  mkdir -p "$tree/etc/systemd/resolved.conf.d"
  printf '[Resolve]\nDNS=192.168.56.1\n' > "$tree/etc/systemd/resolved.conf.d/wherry.conf"
  inside "$tree" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \
    e2scrub_all.timer e2scrub_reap.service fstrim.timer
}

make_disk() {
  local tree=$1 work=$2 project=$3 root=$2/root
  mkdir -p "$work/upper" "$work/scratch" "$root"
  mount -t overlay -o "lowerdir=$tree,upperdir=$work/upper,workdir=$work/scratch" overlay "$root"

  # A virtual environment knows where it is: it is made at /opt/wherry, here, by this machine's own pip.
  mkdir -p "$root/opt/wherry"
  for part in pyproject.toml README.md requirements scripts proto master node overlay; do
    cp -r "$project/$part" "$root/opt/wherry"
  done
  mount --bind "$root/opt" /opt
  WHERRY_PYTHON=/usr/bin/python3 /opt/wherry/scripts/env runtime
  /usr/bin/python3 -m compileall -q /opt/wherry/.venv
  umount /opt
  # The project itself comes with every `up`, so a change of it needs no new disk.
  find "$root/opt/wherry" -mindepth 1 -maxdepth 1 ! -name .venv -exec rm -r {} +

  ssh-keygen -q -t ed25519 -N '' -C wherry-vm -f "$work/key"
  install -d -m 700 "$root/root/.ssh"
  install -m 600 "$work/key.pub" "$root/root/.ssh/authorized_keys"
  cp "$root"/boot/vmlinuz-* "$work/vmlinuz"
  cp "$root"/boot/initrd.img-* "$work/initrd.img"
  truncate -s 8G "$work/disk.raw"
  mke2fs -q -t ext4 -L root -d "$root" "$work/disk.raw"
  umount "$root"
  rm -rf "$work/upper" "$work/scratch" "$root"
}

case ${1:-} in
  tree) make_tree "$2" "$3" ;;
  disk) make_disk "$2" "$3" "$4" ;;
  *) sed -n '2,5p' "$0" >&2; exit 2 ;;
esac
