# shellcheck shell=sh
# Saves standard input as the helper binary, and prints its path.
# The arguments are its SHA-256 and the directories that may hold it, by preference.
sum=$1
shift
for directory; do
    # Another administrator's run may be using the recent ones.
    find "$directory" -maxdepth 1 \( -name 'helper-*' -o -name 'upload.*' \) -mtime +0 -delete 2>/dev/null || :
done
for directory; do
    file=$directory/upload.$$
    # `test -x` fails on a noexec mount.
    if (mkdir -p "$directory" && touch "$file" && chmod 755 "$file" && [ -x "$file" ]) 2>/dev/null; then
        trap 'rm -f "$file"' EXIT
        cat >"$file"
        [ "$(sha256sum <"$file")" = "$sum  -" ] || { echo "wladm: the uploaded wladm has another SHA-256" >&2; exit 1; }
        sync "$file"
        mv "$file" "$directory/helper-$sum"
        printf '\n%s\n' "$directory/helper-$sum"
        exit
    fi
    rm -f "$file"
done
echo "wladm: no directory for the binaries: $* are mounted noexec or read-only" >&2
exit 1
