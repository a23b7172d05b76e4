# release.sh defines mast_version and mast_files.

# Stripping or otherwise rewriting the binary would remove the embedded nats-server.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: mast
Version: %{mast_version}
Release: 1
Summary: Multi-tenant MQTT broker
License: Apache-2.0
Requires(pre): /usr/bin/getent, /usr/sbin/groupadd, /usr/sbin/useradd
Recommends: ca-certificates

%description
mast is an MQTT 3.1, 3.1.1 and 5 broker with a web console. It runs as a
single node or as a cluster, for which it includes nats-server.

%install
mkdir -p "%{buildroot}"
cp -a "%{mast_files}/." "%{buildroot}"

%pre
getent group mast >/dev/null || groupadd --system mast
getent passwd mast >/dev/null ||
  useradd --system --gid mast --home-dir /var/lib/mast --shell /sbin/nologin --comment "mast MQTT broker" mast

%post
[ -d /var/lib/mast ] || install -d -m 700 -o mast -g mast /var/lib/mast
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%preun
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now mast.service || :
fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
  [ "$1" -eq 0 ] || systemctl try-restart mast.service || :
fi

%files
%dir /etc/mast
%config(noreplace) /etc/mast/mast.toml
/usr/bin/mast
/usr/lib/systemd/system/mast.service
/usr/share/bash-completion/completions/mast
/usr/share/fish/vendor_completions.d/mast.fish
/usr/share/zsh/site-functions/_mast
%doc /usr/share/man/man1/mast.1.gz
%license /usr/share/licenses/mast
