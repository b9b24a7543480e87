# shellcheck shell=bash disable=SC2034,SC2154
usage="usage: bash $0 [--save DIRECTORY | --load DIRECTORY] [--overwrite] [NAME]..."
mode=copy
directory=
overwrite=()
names=()
known=$'\n'

while [ $# -gt 0 ]; do
    case $1 in
    --save | --load) mode=${1#--} directory=${2:?$usage} && shift ;;
    --overwrite) overwrite=(--overwrite) ;;
    -*) echo "$usage" >&2 && exit 2 ;;
    *) names+=("$1") ;;
    esac
    shift
done

# is_selected NAME says whether the command line has this name, or none.
is_selected() {
    local name
    known+=$1$'\n'
    for name in "${names[@]}"; do [ "$name" != "$1" ] || return 0; done
    [ ${#names[@]} = 0 ]
}

# transfer FILE pipes the command in the array `source` into that in `target`, or runs one of them with the file.
transfer() {
    local file=$directory/${1//\//_}
    case $mode in
    copy) "${source[@]}" </dev/null | "${target[@]}" ;;
    save) mkdir -p -- "$directory" && "${source[@]}" </dev/null >"$file.part" && mv -- "$file.part" "$file" && echo "Saved $file" ;;
    load) "${target[@]}" <"$file" ;;
    esac
}

finish() {
    local name
    for name in "${names[@]}"; do
        [[ $known = *$'\n'"$name"$'\n'* ]] || fail "The plan has no step for $name."
    done
    exit "$failed"
}
