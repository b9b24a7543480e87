# shellcheck shell=bash disable=SC2034,SC2154
# This changes the old cluster. stopped.txt records the way back, which --undo takes.
record=$plan/stopped.txt
deadline=$((SECONDS + 300))

set_fields() { old patch "--namespace=$1" --type=merge -p "{\"spec\":{$3}}" -- "$2" </dev/null; }
finish() { exit "$failed"; }

# Once old pods run again, the copies lack what they write.
outdate_imports() {
    [ ! -e "$plan/imported.txt" ] || { cat -- "$plan/imported.txt" >>"$plan/outdated.txt" && rm -- "$plan/imported.txt"; }
}

# stop NAMESPACE KIND/NAME FIELD VALUE
stop() {
    local retention=persistentVolumeClaimRetentionPolicy
    local found current when_scaled
    found=$(old get "--namespace=$1" --ignore-not-found -o "jsonpath={.spec.$3} {.spec.$retention.whenScaled}" -- "$2") ||
        { failed=1 && return; }
    read -r current when_scaled <<<"$found"
    if [ -z "$current" ] || [ "$current" = "$4" ]; then return 0; fi

    local before="\"$3\":$current" after="\"$3\":$4"
    # Scaling such a StatefulSet down would delete its claims. One patch changes both, so it never has Delete and no replicas.
    if [ "$when_scaled" = Delete ]; then
        before+=",\"$retention\":{\"whenScaled\":\"Delete\"}"
        after+=",\"$retention\":{\"whenScaled\":\"Retain\"}"
    fi
    { outdate_imports && echo "$1 $2 $before" >>"$record" && set_fields "$1" "$2" "$after"; } || failed=1
}

# await NAMESPACE/CLAIM waits until no pod uses the claim.
await() {
    local users
    while users=$(users_of "$1") && [ $SECONDS -lt $deadline ] && [ -n "$users" ]; do sleep 1; done
    users=$(users_of "$1") || failed=1
    [ -z "$users" ] || fail "$1 is still in use by the pods$users. Stop them, or whatever starts them."
}

case $* in
'') ;;
--undo)
    outdate_imports || exit 1
    [ ! -s "$plan/handled.txt" ] || echo "The volumes in $plan/handled.txt will need a new copy, too."
    [ -e "$record" ] || { echo "No workload is stopped." && exit 0; }
    while read -r namespace name fields; do
        set_fields "$namespace" "$name" "$fields" || failed=1
    done <"$record"
    [ "$failed" = 1 ] || rm -- "$record"
    finish
    ;;
*) echo "usage: bash $0 [--undo]" >&2 && exit 2 ;;
esac
