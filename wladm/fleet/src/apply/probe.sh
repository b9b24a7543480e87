# shellcheck shell=sh
# Prints the host's architecture, whether it has host state, a word that no other running host has, and the helper
# binaries of earlier runs. The arguments are the directories that may hold them.
state=empty helpers=
[ ! -e /etc/windlass/host.json ] || state=member
# Not the machine ID, which cloned disks share. Containers share a boot, but no network namespace.
identity=$({ cat /proc/sys/kernel/random/boot_id; readlink /proc/self/ns/net; uname -n; } | sha256sum)
for directory; do
    for file in "$directory"/helper-*; do
        [ ! -x "$file" ] || helpers="$helpers $file"
    done
done
printf '\n%s %s %s%s\n' "$(uname -m)" "$state" "${identity%% *}" "$helpers"
