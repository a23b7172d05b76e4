#!/usr/bin/env bash
# Runs release files in an emulated Debian 12 machine, and cuts its power. Needs root on Debian for x86-64.
#
#   bash tests/deploy/guest.sh RELEASE PREVIOUS_RELEASE [guide] [systemd] [docker] [compose] [pods]
#
# Both releases are output directories of release.sh, with a deb and an image. The machine has no access to any network.
set -euo pipefail

fail() {
  echo "guest check: $*" >&2
  exit 1
}

[[ -d "${1:-}" && -d "${2:-}" ]] || fail "usage: guest.sh RELEASE PREVIOUS_RELEASE [guide] [systemd] [docker] [compose] [pods]"
for tool in qemu-system-x86_64:qemu-system-x86 debootstrap:debootstrap mke2fs:e2fsprogs ssh:openssh-client ip:iproute2 \
  mosquitto_pub:mosquitto-clients openssl:openssl micromamba:micromamba; do
  command -v "${tool%:*}" >/dev/null || fail "${tool%:*} is missing; install ${tool#*:}"
done
here="$(realpath "$(dirname "$0")")"
cache="$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/guest")"
root="$cache/root"

create_machine() {
  local packages=systemd-sysv,dbus,udev,kmod,iproute2,openssh-server,docker.io,apparmor,containernetworking-plugins,busybox-static,curl,sudo,ca-certificates
  rm -rf --one-file-system "$cache"
  mkdir -p "$cache"
  micromamba create --quiet --yes --prefix "$cache/tools" --override-channels -c conda-forge \
    kubernetes=1.34 kubernetes-helm=4.2 etcd coredns docker-compose
  unshare --mount debootstrap --variant=minbase --include="$packages,linux-image-cloud-amd64" bookworm "$root" >"$cache/debootstrap.log"
  rm "$root"/var/cache/apt/archives/*.deb
  install -t "$root/usr/local/bin" "$cache"/tools/bin/{kubelet,kube-proxy,coredns}
  install -D -t "$root/usr/local/lib/docker/cli-plugins" "$cache/tools/bin/docker-compose"
  ssh-keygen -q -t ed25519 -N '' -f "$cache/key"
  install -D -m 600 "$cache/key.pub" "$root/root/.ssh/authorized_keys"
  printf 'GatewayPorts clientspecified\nUsePAM no\n' >"$root/etc/ssh/sshd_config.d/test.conf"
  printf '[Match]\nName=eth0\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\n' >"$root/etc/systemd/network/eth0.network"
  echo guest >"$root/etc/hostname"
  echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
  echo 'nameserver 10.0.2.15' >"$root/etc/resolv.conf"
  chroot "$root" systemctl --quiet enable systemd-networkd
  chroot "$root" systemctl --quiet disable docker containerd systemd-networkd-wait-online
  cp "$root"/boot/vmlinuz-* "$cache/kernel"
  mke2fs -q -t ext4 -d "$root" "$cache/disk.new" 16G
  mv "$cache/disk.new" "$cache/disk"
}

[[ -f "$cache/disk" ]] || create_machine
PATH="$PATH:$cache/tools/bin" exec unshare --net python3 -B "$here/guest_checks.py" "$cache" "$@"
