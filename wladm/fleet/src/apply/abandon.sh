# shellcheck shell=sh
# Keeps the store, keys and backups of a stopped control plane in the directory $0.
umask 077
mkdir -p "$0"
for path in /var/lib/windlass/store /etc/windlass/pki; do
    [ ! -e "$path" ] || cp -aH "$path" "$0"
done
# Left in place, they would tie the next installation to this data directory.
for path in /var/lib/windlass/backups/*; do
    [ ! -e "$path" ] || mv "$path" "$0"
done
sync -f "$0"
