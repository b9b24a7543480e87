# shellcheck shell=bash
# Sourced by each scenario's `run`. xtask starts that in a scratch directory, with its packages in $PREFIX and its lab in $KUBECONFIG.
set -Eeuo pipefail
HERE=$(dirname "$0")
EXAMPLE=$HERE/../../../deploy/example/data-science
TIMEOUT_SECONDS=300
trap 'echo "${BASH_SOURCE[0]}:$LINENO: failed: $BASH_COMMAND" >&2' ERR

step() { printf -- '-- %s (after %s s)\n' "$1" "$SECONDS"; }

# expect OUTPUT COMMAND...: the command must succeed and print exactly OUTPUT.
expect() {
  local actual
  actual=$("${@:2}") && [ "$actual" = "$1" ] && return
  echo "${*:2}: expected success and '$1', got '$actual'" >&2
  return 1
}

# eventually COMMAND...: polls for a state that the cluster reaches asynchronously.
eventually() {
  local deadline=$((SECONDS + TIMEOUT_SECONDS)) output
  until output=$("$@" 2>&1); do
    ((SECONDS < deadline)) || { echo "timed out: $*: $output" >&2; return 1; }
    sleep 1
  done
}

wait_for() { kubectl wait --timeout="${TIMEOUT_SECONDS}s" "$@"; }

# address OBJECT: prints the load balancer's address of a Service or Ingress.
address() {
  local path='jsonpath={.status.loadBalancer.ingress[0].ip}'
  wait_for "$1" --for="$path" >/dev/null && kubectl get "$1" -o "$path"
}

# busybox_image NAME [INSTRUCTION...]: builds an image in the context ./image, and loads it on the nodes.
busybox_image() {
  mkdir -p image
  printf '%s\n' 'FROM busybox' "${@:2}" >image/Dockerfile
  wladm image build image --tag "$1" --output image.tar
  wladm lab image load image.tar >/dev/null
}

# stand_in_image NAME [INSTRUCTION...]: an image that runs the programs of $PREFIX as user 1000, with the scenario's files in /scenario.
stand_in_image() {
  mkdir -p image/root/etc
  cp -r "$HERE" image/root/scenario
  ln -s usr/lib usr/lib64 image/root/
  printf '%s\n' root:x:0:0::/root:/bin/sh user:x:1000:100::/tmp:/bin/sh >image/root/etc/passwd
  busybox_image "$1" 'COPY root /' 'USER 1000' 'WORKDIR /tmp' \
    "ENV PREFIX=$PREFIX PATH=$PREFIX/bin:$PREFIX/node_modules/.bin:/usr/bin:/bin" "${@:2}"
  sed "s|@PREFIX@|$PREFIX|" "$HERE/../mount-packages.yaml" | kubectl apply -f -
  eventually expect "$PREFIX" kubectl run probe --image "$1" --dry-run=server \
    -o 'jsonpath={.spec.volumes[?(@.name=="packages")].hostPath.path}'
}

# run_guide PAGE: runs the sh blocks of docs/workloads/PAGE on a copy of $EXAMPLE.
run_guide() {
  mkdir -p deploy/example
  cp -r "$EXAMPLE" deploy/example/
  awk '/^```/ { inside = /sh$/; next } inside' "$HERE/../../../docs/workloads/$1" >guide.sh
  bash -euvo pipefail guide.sh
}
