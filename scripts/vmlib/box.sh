#!/usr/bin/env bash
# Makes WORK/libvirt.box, a box for vagrant-libvirt. box.py calls it as root, in a mount namespace of its own.
#   box.sh DISK WORK DEBS
# DISK is the file system that image.sh has made. `scripts/vm` gives QEMU a kernel and fixed addresses.
# A box has to boot by itself, ask DHCP, and let Vagrant in.
set -euo pipefail
disk=$1 box=$2/libvirt.box debs=$3 work=$2/work here=$(dirname "$0")

# For an emulated processor, and harmless with KVM, whose own clock is preferred; see qemu.py.
emulated='tsc=reliable no5lvl nowatchdog systemd.default_timeout_start_sec=900'

mkdir -p "$work/tree" "$work/files/etc/network" "$work/files/etc/apt"
mount -o loop,ro "$disk" "$work/tree"
cp "$here/../vagrant/account.sh" "$work"

# /vmlinuz and /initrd.img are Debian's links to the newest kernel.
cat > "$work/grub.cfg" <<END
set root=(hd0,msdos1)
linux /vmlinuz root=LABEL=root rw console=ttyS0 net.ifnames=0 biosdevname=0 $emulated
initrd /initrd.img
boot
END
cat > "$work/script" <<'END'
apt-get -qq -o Dpkg::Use-Pty=0 install --yes --no-install-recommends grub-pc-bin isc-dhcp-client rsync systemd-timesyncd
bash /run/work/account.sh
grub-mkimage --format=i386-pc --prefix= --config=/run/work/grub.cfg --output=/run/work/core.img \
  biosdisk part_msdos ext2 linux boot
cp /usr/lib/grub/i386-pc/boot.img /run/work
END
echo 'LABEL=root / ext4 errors=remount-ro 0 1' > "$work/files/etc/fstab"
printf 'auto lo\niface lo inet loopback\n\nauto eth0\niface eth0 inet dhcp\n' > "$work/files/etc/network/interfaces"
cat > "$work/files/etc/apt/sources.list" <<END
deb http://deb.debian.org/debian bookworm main
deb http://deb.debian.org/debian bookworm-updates main
deb http://deb.debian.org/debian-security bookworm-security main
END
bash "$here/image.sh" prepare "$work/tree" "$work" "$debs"
umount --lazy "$work/tree"

# The first MiB has the partition table and GRUB, whose two parts expect sectors 0 and 1.
cd "$work"
dd if=disk.raw of=whole.raw bs=1M seek=1 conv=sparse status=none
echo 'start=1MiB, type=linux, bootable' | sfdisk --quiet whole.raw
dd if=boot.img of=whole.raw bs=440 count=1 conv=notrunc status=none
dd if=core.img of=whole.raw bs=512 seek=1 conv=notrunc status=none
qemu-img convert -O qcow2 whole.raw box.img
echo "{\"provider\": \"libvirt\", \"format\": \"qcow2\", \"virtual_size\": $(($(stat -c %s whole.raw) / 2**30 + 1))}" > metadata.json
tar -cf "$box" metadata.json box.img
cd /
rm -r "$work"
