# shellcheck shell=bash disable=SC2034
# A script of `wladm migrate plan`. Its steps are at the end.
set -o pipefail
umask 077
plan=$(dirname -- "$0")
failed=0

fail() {
    printf '%s\n' "$*" >&2
    failed=1
}

# users_of NAMESPACE/CLAIM prints the old pods that may still write to the claim.
users_of() {
    # shellcheck disable=SC2016
    local claims='{{range .items}}{{$pod := .metadata.name}}{{range .spec.volumes}}{{with .persistentVolumeClaim}}{{.claimName}} {{$pod}}{{"\n"}}{{end}}{{end}}{{end}}'
    old get pods "--namespace=${1%%/*}" --field-selector 'status.phase!=Succeeded,status.phase!=Failed' \
        --selector '!windlass.dev/migration' -o "go-template=$claims" </dev/null |
        awk -v "claim=${1#*/}" '$1 == claim { printf " %s", $2 }'
}
