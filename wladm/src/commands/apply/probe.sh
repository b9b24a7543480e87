# shellcheck shell=sh
# Prints the host's architecture, whether it has host state, and the helper binary of an earlier run, if any.
# The arguments are the directories that may hold the helper.
state=empty helper=
[ ! -e /etc/windlass/host.json ] || state=member
for directory; do
    for file in "$directory"/helper-*; do
        [ ! -x "$file" ] || helper=$file
    done
done
printf '\n%s %s %s\n' "$(uname -m)" "$state" "$helper"
