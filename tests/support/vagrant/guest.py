"""Starts, stops and destroys an empty system for the provider `systems`. A stop is a power cut."""

import sys

from support.systems.system import System
from vmlib.layout import Layout, guest

_BOX = """
dpkg --install /srv/share/*.deb
useradd --create-home --shell /bin/bash --password '*' vagrant
echo 'vagrant ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/vagrant
install -D -m 644 /srv/share/key.pub ~vagrant/.ssh/authorized_keys
sed -i '/^find-links/s|$| /srv/share/wheels|' /etc/pip.conf
mkdir /etc/uv
printf '%s\n' 'no-index = true' 'find-links = ["/srv/share/wheels"]' > /etc/uv/uv.toml
cat >> /etc/network/interfaces <<END
auto nat0
iface nat0 inet static
  address 10.0.2.15/24
  pre-up ip link add nat1 up type veth peer name nat0
  up ip route replace default via 10.0.2.2
END
"""
"""What a box has. As under VirtualBox, the default route has the same address on every guest."""


def start(system: System) -> None:
    system.switch_on()
    if system.attempt("id", "vagrant").returncode != 0:
        system.run("sh", "-ec", _BOX)
    system.run("sh", "-ec", "ifup nat0; systemctl start ssh")


if __name__ == "__main__":
    site, name, verb = sys.argv[1:]
    action = {"start": start, "stop": System.switch_off, "destroy": System.destroy}[verb]
    action(System(Layout(site), guest(name)))
