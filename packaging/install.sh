#!/bin/sh
# Installs or upgrades Mortar from its tarball on a machine without .deb or .rpm packages, or removes it: ./install.sh [--remove]
# Data, configuration and logs (/var/lib/mortar, /etc/default/mortar, /var/log/mortar) stay.
set -eu
umask 022
cd "$(dirname "$0")"
refuse() { echo "install.sh: $1" >&2; exit "${2:-1}"; }
case "$*" in '' | --remove) ;; *) refuse "usage: ./install.sh [--remove]" 64 ;; esac
[ "$(id -u)" = 0 ] || refuse "only root may install"
[ -f usr/bin/mortar ] && [ "$PWD" != / ] || refuse "run this in the folder that the tarball unpacks to"
# Mortar has programs and a unit under GlusterFS's names. Those of an installed GlusterFS are not this script's to replace.
for name in /usr/sbin/glusterd /usr/sbin/gluster /usr/sbin/glusterfs /sbin/mount.glusterfs; do
  [ ! -e $name ] || [ "$(readlink -f $name)" = "$(readlink -f /usr/bin/mortar)" ] ||
    refuse "$name belongs to GlusterFS. Remove its server, client and command line first."
done
files() { find . \( -type f -o -type l \) ! -name install.sh | sed 's/^\.//'; }
has_systemd() { [ -d /run/systemd/system ]; }

if [ "${1:-}" = --remove ]; then
  # The bricks are ended by the program, so this comes before its removal.
  if has_systemd; then systemctl stop glusterd mortard mortar-bricks mortar-mounts 2>/dev/null || true; fi
  systemctl disable --quiet glusterd mortard mortar-mounts 2>/dev/null || true
  files | grep -v '^/etc/' | while read -r file; do rm -f "$file"; done
  rm -f /etc/logrotate.d/mortar-glusterfs
  rmdir /usr/share/mortar/* /usr/share/mortar /usr/share/doc/mortar-client /usr/share/doc/mortar-server 2>/dev/null || true
  if has_systemd; then systemctl daemon-reload; fi
  exit 0
fi

if [ -e /usr/bin/mortar ]; then is_first=false; else is_first=true; fi
find . -type d | while read -r folder; do mkdir -p "${folder#.}/"; done
files | while read -r file; do
  case "$file" in /etc/*) [ ! -e "$file" ] || continue ;; esac
  # Copy and rename instead of overwriting: the program may be running. The modes do not depend on how the tarball was unpacked.
  rm -f "$file.new"
  if [ -L ".$file" ]; then
    cp -P ".$file" "$file.new"
  elif [ -x ".$file" ]; then
    install -m755 ".$file" "$file.new"
  else
    install -m644 ".$file" "$file.new"
  fi
  mv -f "$file.new" "$file"
done
/usr/share/mortar/logrotate/choose
if has_systemd; then systemctl daemon-reload; fi
if $is_first && command -v systemctl >/dev/null; then systemctl enable --quiet mortar-mounts; fi
if has_systemd && systemctl is-active --quiet mortard; then
  systemctl restart mortard
  echo "Mortar is installed and its daemon restarted. When all nodes have it, restart the bricks: mortar pool upgrade"
else
  echo "Mortar is installed. Start the node's daemon, now and at every boot: systemctl enable --now mortard"
fi
