#!/bin/sh
# Installs Mortar from its tarball on a machine without .deb or .rpm packages, or removes it: ./install.sh [--remove]
# Data, configuration and logs (/var/lib/mortar, /etc/default/mortar, /var/log/mortar) stay.
set -eu
cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || { echo "install.sh: only root may install" >&2; exit 1; }
files() { find . \( -type f -o -type l \) ! -name install.sh | sed 's/^\.//'; }
reload() { [ ! -d /run/systemd/system ] || systemctl daemon-reload; }

if [ "${1:-}" = --remove ]; then
  [ ! -d /run/systemd/system ] || systemctl disable --now glusterd mortard mortar-bricks mortar-mounts 2>/dev/null || true
  files | grep -v '^/etc/' | while read -r file; do rm -f "$file"; done
  rm -f /etc/logrotate.d/mortar-glusterfs
  reload
  exit 0
fi
files | while read -r file; do
  case "$file" in /etc/*) [ ! -e "$file" ] || continue ;; esac
  mkdir -p "${file%/*}"
  # Copy and rename instead of overwriting: the program may be running.
  cp -P ".$file" "$file.new" && mv -f "$file.new" "$file"
done
/usr/share/mortar/logrotate/choose
reload
echo "Mortar is installed. Start the node's daemon, now and at every boot: systemctl enable --now mortard"
