#!/bin/sh
# Usage: installed.sh PACKAGES STATE COMMAND...
# Runs a command as if the packages unpacked in PACKAGES were installed. Its /etc and /run are kept in STATE.
set -e
[ -n "${IS_UNSHARED:-}" ] || IS_UNSHARED=1 exec unshare --mount "$0" "$@"
packages=$1 state=$2
shift 2
if [ ! -d "$state" ]; then
  mkdir -p "$state/etc/ufw" "$state/run/dbus" "$state/usr/lib"
  # Since Debian 13, the package has this below /usr.
  [ ! -d "$packages/lib/ufw" ] || cp -r "$packages/lib/ufw" "$state/usr/lib"
  cp "$packages"/usr/share/ufw/*.rules "$packages/usr/share/ufw/ufw.conf" "$state/etc/ufw"
  cp -r "$packages/etc" "$state"
fi
mount -t overlay overlay -o "lowerdir=$state/usr:$packages/usr:/usr" /usr
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$state/etc,workdir=$(mktemp -d -p "$state")" /etc
mount --bind "$state/run" /run
PATH=/usr/sbin:/usr/bin exec "$@"
