# A guest for Vagrant's Docker provider: Debian with systemd and sshd. The context is the folder scripts.
FROM docker.io/library/debian:12-slim

ENV container=docker
COPY packages /usr/local/src/
RUN bash /usr/local/src/packages node \
 && DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends \
      dbus openssh-server rsync sudo systemd systemd-sysv \
 && apt-get clean

# The image has no machine id, so that each guest draws its own.
COPY vagrant/account.sh vagrant/boot.sh /usr/local/src/
RUN bash /usr/local/src/account.sh \
 && rm -f /var/lib/dbus/machine-id \
 && : > /etc/machine-id \
 && systemctl mask getty.target systemd-binfmt.service systemd-modules-load.service

# containerd's overlays cannot lie on the container's own. `vagrant destroy` removes the volume.
VOLUME /var/lib
STOPSIGNAL SIGRTMIN+3
CMD ["bash", "/usr/local/src/boot.sh"]
