# shellcheck shell=bash disable=SC2034,SC2154
# secrets NAMESPACE NAME... copies those Secrets, and changes nothing in the old cluster.
secrets() {
    is_selected "$1" || return 0
    local source=(old get secrets "--namespace=$1" -o yaml -- "${@:2}")
    local target=(wladm migrate apply -f - "${overwrite[@]}")
    transfer "$1.secrets.yaml" || fail "NOT COPIED: some Secrets of $1."
}
