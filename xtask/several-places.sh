# shellcheck shell=bash
# The functions in the test comments of docs/install/several-places.md. Each worker is behind a NAT of its own.

# tunnel: connects the hosts as a mesh VPN does, with MTU 1280 and routes in a table of its own. cp2, which is no node, relays.
tunnel() {
    local -A numbers=([cp1]=11 [cp2]=12 [worker1]=21 [worker2]=22)
    local host
    for host in "${!numbers[@]}"; do
        (umask 077; wg genkey >"$host.key")
        on "$host" "wireguard-go tailscale0 &>/dev/null
            wg set tailscale0 listen-port 41641 private-key $host.key
            ip address add 100.64.0.${numbers[$host]}/32 dev tailscale0
            ip link set tailscale0 mtu 1280 up
            ip route add 100.64.0.0/24 dev tailscale0 table 52
            ip rule add priority 5270 lookup 52"
    done

    on cp2 'sysctl -qw net.ipv4.ip_forward=1'
    for host in cp1 worker1 worker2; do
        on cp2 "wg set tailscale0 peer $(wg pubkey <"$host.key") allowed-ips 100.64.0.${numbers[$host]}/32"
        on "$host" "wg set tailscale0 peer $(wg pubkey <cp2.key) allowed-ips 100.64.0.0/24 \
            endpoint 192.0.2.12:41641 persistent-keepalive 5"
    done
}

# serve HOST...: runs a pod on each host, named after it, that serves 100 kB.
serve() {
    local host
    mkdir -p image
    echo 'FROM busybox' >image/Dockerfile
    wladm image build image -t docker.io/library/busybox:1 -o busybox.tar
    for host; do
        on "$host" 'wladm image load busybox.tar'
        on cp1 "wlctl run $host --image busybox:1 --overrides '{\"spec\": {\"nodeName\": \"$host\", \"terminationGracePeriodSeconds\": 1}}' \
            -- sh -c 'head -c 100000 /dev/urandom >/large; exec httpd -f -h /'"
    done
    on cp1 'wlctl wait pods --all --for=condition=Ready --timeout=3m'
}

# fetch CLIENT SERVER: the pod of one host downloads the file from that of another, through exec.
fetch() {
    local address deadline=$((SECONDS + 180))
    address=$(on cp1 "wlctl get pod $2 -o 'jsonpath={.status.podIP}'")
    until [ "$(on cp1 "wlctl exec $1 -- timeout 10 wget -qO- http://$address/large | wc -c")" = 100000 ]; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 1
    done
}
