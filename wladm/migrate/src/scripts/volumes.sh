# shellcheck shell=bash disable=SC2034,SC2154
# SSH_USER names the user on the old hosts. WLADM_COPY_IMAGE names another image for the pods that copy.

# By old host: what runs a command as root there, and the password that this needs.
declare -A sudos passwords

as_root() { if [ "$EUID" = 0 ]; then "$@"; else sudo "$@"; fi; }
on_host() { ssh ${SSH_USER:+-l "$SSH_USER"} -- "$@"; }
is_this_host() { [[ $(ip -o address show scope global 2>/dev/null) = *" $1/"* ]]; }

# log_in HOST finds out how to become root there. It asks for sudo's password once.
log_in() {
    local user password
    if [ "$mode" = load ] || [ -n "${sudos[$1]:-}" ] || is_this_host "$1"; then return 0; fi

    user=$(on_host "$1" id -u </dev/null) || return 1
    if [ "$user" = 0 ]; then
        sudos[$1]='env'
    elif on_host "$1" sudo -n true </dev/null 2>/dev/null; then
        sudos[$1]='sudo -n'
    else
        IFS= read -rsp "The password for sudo on $1: " password
        echo >&2
        printf '%s\n' "$password" | on_host "$1" "sudo -S -p '' true" || return 1
        sudos[$1]="sudo -S -p ''"
        passwords[$1]=$password
    fi
}

# read_directory HOST PATH writes a tar archive.
read_directory() {
    local tar=(tar --numeric-owner --xattrs --sparse --sort=name -cf - -C)
    local quote="'\\''"
    if is_this_host "$1"; then
        as_root "${tar[@]}" "$2" .
    else
        on_host "$1" "${sudos[$1]} ${tar[*]} '${2//\'/"$quote"}' ." < <(printf '%s\n' "${passwords[$1]:-}")
    fi
}

# volume_of NAMESPACE/CLAIM prints the UID of the claim's volume in the new cluster.
volume_of() {
    local volumes='{{range .items}}{{.metadata.uid}} {{.status.phase}} {{with .spec.claimRef}}{{.namespace}}/{{.name}}{{end}}{{"\n"}}{{end}}'
    kubectl get persistentvolumes -o "go-template=$volumes" </dev/null |
        awk -v "claim=$1" '$3 == claim && $2 != "Released" { print $1 }'
}

is_listed() { [ -n "$2" ] && grep -qsxF -- "$2" "$plan/$1"; }

# is_unused NAMESPACE/CLAIM fails while an old pod may write to the claim.
is_unused() {
    local users
    [ "$mode" != load ] || return 0
    users=$(users_of "$1") || return 1
    [ -z "$users" ] || { echo "$1 is in use by the old pods$users. Run stop-workloads.sh first." >&2 && return 1; }
}

# move_claim NAMESPACE/CLAIM runs the transfer, unless an earlier run has filled the volume that the claim has now.
move_claim() {
    local identity=(get namespace kube-system -o 'jsonpath={.metadata.uid}')
    local cluster volume

    if [ "$mode" != save ]; then
        cluster=$(kubectl "${identity[@]}" </dev/null) && volume=$(volume_of "$1") || return 1
        if [ "$mode" = copy ] && [ "$cluster" = "$(old "${identity[@]}" </dev/null)" ]; then
            echo "kubectl reaches the old cluster. Set KUBECONFIG to the new one's." >&2
            return 1
        elif [ ${#overwrite[@]} = 0 ] && is_listed imported.txt "$volume"; then
            echo "$1: imported by an earlier run. If its old pods have run since, add --overwrite."
            is_unused "$1"
            return
        elif [ ${#overwrite[@]} = 0 ] && is_listed outdated.txt "$volume"; then
            echo "$1: imported by an earlier run, but the old workloads have run since. Add --overwrite."
            return 1
        fi
    fi

    is_unused "$1" && transfer "$1.tar" || return 1
    [ "$mode" = save ] || volume_of "$1" >>"$plan/imported.txt"
}

# is_due NAME says whether this run is to deal with the volume.
is_due() {
    is_selected "$1" || return 1
    [ ${#names[@]} != 0 ] || ! is_listed handled.txt "$1" || { echo "$1: handled by you" && return 1; }
}

# local_volume NAMESPACE/CLAIM HOST PATH COMMAND... pipes a directory of an old host into the command.
local_volume() {
    is_due "$1" || return 0
    local source=(read_directory "$2" "$3")
    local target=(as_root "${@:4}" "${overwrite[@]}")
    { log_in "$2" && move_claim "$1"; } || fail "NOT IMPORTED: $1"
}

# claim_volume NAMESPACE/CLAIM POLICY NODE copies through a pod in each cluster. The old one mounts the claim read-only.
claim_volume() {
    is_due "$1" || return 0
    local source=(export_old ${3:+"--node=$3"} -- "$1")
    local target=(wladm migrate import "--claims=$plan/claims.yaml" "--reclaim-policy=$2" ${3:+"--node=$3"} -- "$1")
    move_claim "$1" || fail "NOT IMPORTED: $1"
}

# host_directory NAME HOST PATH copies a directory of an old host to this one, if the command line names it.
host_directory() {
    is_due "$1" || return 0
    local source=(read_directory "$2" "$3")
    local target=(as_root wladm migrate import "--directory=$3")
    if [ ${#names[@]} = 0 ]; then
        left "$1" "is a directory of a host, which is copied only if you name it"
    elif { [[ $1 = *:* ]] || is_unused "$1"; } && log_in "$2" && transfer "$1.tar"; then
        [ "$mode" = save ] || printf '%s\n' "$1" >>"$plan/handled.txt"
    else
        fail "NOT IMPORTED: $1"
    fi
}

# known_volumes NAME... fails for each other PersistentVolume that the old cluster has by now.
known_volumes() {
    local template='{{range .items}}{{.metadata.name}} {{with .spec.claimRef}}{{.namespace}}/{{.name}}{{end}}{{"\n"}}{{end}}'
    local volumes name claim
    if [ "$mode" = load ] || [ ${#names[@]} != 0 ]; then return 0; fi

    volumes=$(old get persistentvolumes -o "go-template=$template" </dev/null) ||
        fail "NOT IMPORTED: any volume that is newer than the plan, since the old cluster does not list them."
    while read -r name claim; do
        [[ -z $name || " $* " = *" $name "* ]] || left "volume:$name" "${claim:+of $claim }is newer than the plan, so make a new plan"
    done <<<"$volumes"
}

# left NAME REASON fails until the user has taken care of the volume.
left() {
    is_due "$1" || return 0
    fail "NOT IMPORTED: $1 $2. Once you have taken care of it, add the line $1 to $plan/handled.txt."
}
