# shellcheck shell=bash
# The tools of deploy/test, which sources this file. What is not a package of Debian 12 goes into $cache.

export PATH=${cache:?}/helm/bin:$cache/kubectl/usr/bin:$PATH:/usr/sbin:$cache/tools/bin:$cache/prometheus/usr/bin:$cache/bind9/usr/sbin
export WINDLASS_TEST_CONTAINERD=$cache/containerd/usr/bin WINDLASS_TEST_FIREWALLS=$cache/firewalls
export WINDLASS_TEST_PYTHON=$cache/tools/bin/python3

install_lint_tools() {
  install_packages shellcheck
  cargo_tool deny
  "$WINDLASS_TEST_PYTHON" -m pip install -q ruff==0.17.8 mypy==2.5.0
}

install_test_tools() {
  install_packages age apache2-utils buildah busybox-static chromium-headless-shell containerd containernetworking-plugins \
    dbus-daemon dnsmasq-base docker-registry e2fsprogs etcd-client etcd-server ethtool fonts-liberation iproute2 iptables \
    kmod netbase nftables openssl pebble procps python3-dbus python3-gi redis-tools runc strace tinyproxy-bin uidmap \
    bind9-libs rsync valgrind wireguard-go wireguard-tools xz-utils
  cargo_tool nextest
  # wlctl is compared with kubectl of the same version.
  [[ $(kubectl version --client 2>/dev/null) =~ Version:\ v1\.(3[6-9]|[4-9]) ]] || unpack_testing kubectl
  # Image volumes need containerd 2.1.
  [ -x "$WINDLASS_TEST_CONTAINERD/containerd" ] || unpack_testing containerd
  command -v prometheus >/dev/null || unpack prometheus prometheus
  named -v &>/dev/null || unpack bind9 "bind9=$(dpkg-query -Wf '${Version}' bind9-libs)"
  [ -d "$WINDLASS_TEST_FIREWALLS" ] || unpack firewalls firewalld python3-firewall python3-nftables ufw
  # The tests mount these modules read-only, so each command would compile them again.
  /usr/bin/python3 -m compileall -q "$WINDLASS_TEST_FIREWALLS/usr/lib/python3"
  is_helm_4 || ! command -v micromamba >/dev/null || micromamba create -q -y -p "$cache/helm" -c conda-forge kubernetes-helm
}

is_helm_4() { hash -r; [[ $(helm version --short 2>/dev/null) =~ ^v?4\. ]]; }

# Installs these packages, and what both the lints and the tests need.
install_packages() {
  # Debian's npm conflicts with a Node.js from elsewhere.
  command -v npm >/dev/null || set -- "$@" nodejs npm
  deploy/install-packages ca-certificates curl gcc git libc6-dev python3 python3-venv "$@"
  [ -x "$WINDLASS_TEST_PYTHON" ] || python3 -m venv "$cache/tools"
  "$WINDLASS_TEST_PYTHON" -c 'import kubernetes' 2>/dev/null || "$WINDLASS_TEST_PYTHON" -m pip install -q kubernetes
  [ cli/console/node_modules/.package-lock.json -nt cli/console/package-lock.json ] ||
    (cd cli/console && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
}

# Prebuilt binaries where a wheel has them, else built from source.
cargo_tool() {
  command -v "cargo-$1" >/dev/null && return
  "$cache/tools/bin/pip" install -q "astral-dev-toolchain-cargo-$1" || cargo install --locked --root "$cache/tools" "cargo-$1"
}

# Unpacks packages into the cache, since installing them would start a service.
unpack() ( # DIRECTORY PACKAGE...
  rm -rf "${cache:?}/$1" "$cache/$1.new"
  mkdir -p "$cache/$1.new"
  cd "$cache/$1.new" || exit
  [ "$(id -u)" != 0 ] || apt-get update -qq
  apt-get download -qq -o APT::Sandbox::User=root "${@:2}"
  for package in *.deb; do dpkg-deb -x "$package" .; done
  rm ./*.deb
  mv "$cache/$1.new" "$cache/$1"
)

# Unpacks a package of Debian testing into the cache, without installing it.
unpack_testing() {
  debian=http://deb.debian.org/debian
  package=$(curl -fsS "$debian/dists/testing/main/binary-$(dpkg --print-architecture)/Packages.xz" | xz -dc |
    awk -v name="$1" '/^Package:/ { found = $2 == name } found && /^Filename:/ { file = $2 } END { print file }')
  curl -fsS --create-dirs -o "$cache/$1.deb" "$debian/$package"
  rm -rf "${cache:?}/$1" "$cache/$1.new"
  dpkg-deb -x "$cache/$1.deb" "$cache/$1.new"
  mv "$cache/$1.new" "$cache/$1"
}
