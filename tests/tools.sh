# shellcheck shell=bash
# The tools of deploy/test, which sources this file after deploy/lib.sh. What is not installed as a package goes into
# $cache, and comes before the machine's own versions. Each download is checked against a signature or a recorded hash.

unpacked=${cache:?}/debian
export PATH=$cache/bin:$cache/helm/bin:$PATH
export WINDLASS_TEST_CONTAINERD=$unpacked/newer/usr/bin WINDLASS_TEST_FIREWALLS=$unpacked/firewalls
export WINDLASS_TEST_PYTHON=$cache/python/bin/python3 WINDLASS_TEST_SSHD=$unpacked/sshd

# Another version of these tools may report what no change has caused, so its verdict fails no test.
is_recorded_rust() { [[ $(as_user rustc --version) = "rustc $(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)."* ]]; }
is_recorded_shellcheck() { [[ $(shellcheck --version) =~ version:\ 0\.(9|10|11)\. ]]; }
is_recorded_kubectl() { [[ $(as_user "$1" version --client 2>/dev/null) = *'Client Version: v1.36.'* ]]; } # BINARY
is_debian_12() { grep -q '^12\.' /etc/debian_version; }
is_helm_4() { [[ $(as_user env helm version --short 2>/dev/null) =~ ^v?4\. ]]; }

# Runs a linter, whose findings fail the stage only in a recorded version.
lint() { # TOOL COMMAND...
  as_user "${@:2}" && return
  ! "is_recorded_$1" || return 1
  skip "the findings of '${*:2:2}', since this version of $1 is not a recorded one"
}

install_rust_tools() {
  deploy/install-packages ca-certificates gcc libc6-dev
  wants 'rules|clippy' || return 0
  # rustup's minimal profile has neither.
  as_user sh -c 'cargo fmt --version && cargo clippy --version' &>/dev/null || as_user rustup component add clippy rustfmt
}

install_lint_tools() { install_packages shellcheck; }

install_test_tools() {
  install_packages acl age apache2-utils attr bind9-libs buildah chromium-headless-shell containerd containernetworking-plugins \
    dbus-daemon debian-archive-keyring dnsmasq-base docker-registry e2fsprogs etcd-client etcd-server ethtool \
    fonts-liberation iproute2 iptables kmod libarchive-tools netbase nftables openssh-client openssl pebble procps python3-dbus python3-gi \
    redis-tools restic rsync runc strace tinyproxy-bin uidmap valgrind wireguard-go wireguard-tools xfsprogs xz-utils zstd
  # A newer buildah only recommends its network backend, but builds nothing without it.
  is_debian_12 || deploy/install-packages netavark
  link_busybox "$cache/bin"

  # Image volumes need containerd 2.1, and wlctl is compared with kubectl of its own version.
  as_user deploy/unpack-packages --suite forky "$unpacked/newer" containerd kubectl
  local kubectl=$unpacked/newer/usr/bin/kubectl
  local candidate
  while read -r candidate; do
    is_recorded_kubectl "$kubectl" || ! is_recorded_kubectl "$candidate" || kubectl=$(realpath "$candidate")
  done < <(type -aP kubectl)
  as_user ln -sf "$kubectl" "$cache/bin/kubectl"

  # Installing these would start a service.
  local sshd=(openssh-server libwrap0 sudo libapparmor1)
  is_debian_12 || sshd+=(libwtmpdb0 libsqlite3-0)
  as_user deploy/unpack-packages "$WINDLASS_TEST_SSHD" "${sshd[@]}"
  as_user deploy/unpack-packages "$WINDLASS_TEST_FIREWALLS" firewalld python3-firewall python3-nftables ufw
  as_user deploy/unpack-packages "$unpacked/servers" bind9 bind9-libs prometheus
  link "$unpacked/servers/usr/bin/prometheus"
  # named needs the libraries of its exact version, which the machine's may not be.
  printf '#!/bin/bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$unpacked/servers/usr/lib/$(gcc -print-multiarch)" \
    "$unpacked/servers/usr/sbin/named" | as_user tee "$cache/bin/named" >/dev/null
  as_user chmod +x "$cache/bin/named"
  # The tests mount these modules read-only, so each command would compile them again.
  as_user /usr/bin/python3 -m compileall -q "$WINDLASS_TEST_FIREWALLS/usr/lib/python3"

  if [ ! -x "$cache/helm/bin/helm" ] && command -v micromamba >/dev/null; then
    as_user micromamba create -q -y -p "$cache/helm" --override-channels -c conda-forge kubernetes-helm=4.2.0
  fi
}

# Debian's Node.js is too old for the console's checks.
require_node() {
  local wanted found
  wanted=$(sed -n 's/^ *"node": ">=\([0-9]*\)"/\1/p' cli/console/package.json)
  found=$(as_user env node -p 'parseInt(process.versions.node)' 2>/dev/null) || found=0
  [ "$found" -ge "$wanted" ] || fail "the tests need Node.js $wanted or later, with npm: see https://nodejs.org/en/download"
}

# Installs these packages, and what both the lints and the tests need.
install_packages() {
  require_node
  deploy/install-packages curl git python3 python3-venv "$@"

  local contents
  contents=$(/usr/bin/python3 --version; sha256sum tests/requirements.txt)
  if [ "$(cat "$cache/python/.contents" 2>/dev/null)" != "$contents" ]; then
    as_user /usr/bin/python3 -m venv --clear "$cache/python"
    as_user "$WINDLASS_TEST_PYTHON" -m pip install -q --require-hashes --only-binary :all: -r tests/requirements.txt
    as_user tee "$cache/python/.contents" <<<"$contents" >/dev/null
  fi
  link "$cache"/python/bin/{cargo-deny,cargo-nextest,mypy,ruff}

  [ cli/console/node_modules/.package-lock.json -nt cli/console/package-lock.json ] ||
    as_user npm --prefix cli/console ci --ignore-scripts --no-audit --no-fund --loglevel=error
  # The shim of a version manager needs the user's home directory, which tests do not get.
  rm -f "$cache/bin/node"
  link "$(as_user env node -p process.execPath)"
}

link() { # BINARY...
  as_user mkdir -p "$cache/bin"
  as_user ln -sf -t "$cache/bin" "$@"
}
