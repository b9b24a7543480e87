# shellcheck shell=sh
# Usage: PATH MOUNT-POINT ro|rw RSYNC-ARGUMENT..., in new mount, PID and network namespaces.
# Runs rsync in a root with only PATH and the system's binaries. Neither a pod that swaps links during the copy nor the
# other node can then lead it to other data, whichever version it has.

# Any directory serves that always exists and never holds a volume.
mount -n -t tmpfs -o size=1m,nodev jail /sys
cd /sys || exit
mkdir dev proc volume
: >dev/null
for directory in usr bin lib lib64; do
    if [ -L "/$directory" ]; then
        ln -s "usr/$directory" .
    elif [ -d "/$directory" ]; then
        mount -n -o bind,ro,X-mount.mkdir "/$directory" "/sys/$directory"
    fi
done
# glibc changes modes through /proc/self/fd. Linux has `subset` since 5.8.
mount -n -t proc -o ro,subset=pid proc /sys/proc 2>dev/null || mount -n -t proc -o ro proc /sys/proc
if [ -d "$1" ]; then mkdir -p ".$2"; else : >".$2"; fi
mount -n -o "bind,nodev,noexec,noatime,$3" "$1" "/sys$2"
shift 3
exec chroot . rsync "$@" 3<&0
