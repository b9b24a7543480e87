# shellcheck shell=bash
# The functions by which `cargo xtask tutorial` runs the manual's blocks on empty lab hosts, which share $HOME.
set -euo pipefail
touch transcript

# on HOST COMMANDS. As a reader would, it fills in the hosts' subnet and the token that was printed last.
on() {
    local commands=${2//192.0.2./$NET.} token
    token=$(sed -n 's/.* --token \([^ ]*\).*/\1/p' transcript | tail -n 1)
    # On a lab host, wladm does not link ~/.kube/config.
    KUBECONFIG=/etc/windlass/admin.conf wladm lab exec "$1" -- \
        bash -euo pipefail -c "cd; ${commands//TOKEN/$token}" | tee -a transcript
}

# add HOST [--control-plane]
add() {
    on cp1 "wladm token create ${2:-}"
    on "$1" "$(tail -n 1 transcript)"
}

# power stop|start|wipe HOST...
power() { for host in "${@:2}"; do wladm lab node "$1" "$host"; done; }
