#!/bin/sh
# Installs Windlass from the output of `cargo xtask dist`. Everything runs in main, so a truncated download runs nothing.
set -eu

usage() {
    cat <<'TEXT'
Usage: install.sh [--format deb|rpm|tar] [--prefix DIR] SOURCE [init|join [ARGUMENT]...]

Verifies and installs Windlass and the packages that it needs, then runs `wladm init` or `wladm join` if asked to.

  SOURCE    an http(s) URL or a directory that has SHA256SUMS and the packages
  --format  the package to install [default: deb with apt-get, rpm with dnf, else tar]
  --prefix  where to unpack the tarball; implies --format tar [default: /usr/local]
TEXT
}

fail() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null 2>&1; }

# Copies a file of the source into the work directory.
fetch() {
    case $source in
        http://* | https://*)
            if has curl; then
                # A redirect must not take an https source to plain http.
                curl -fsSL --proto-redir "=https,${source%%:*}" -o "$work/$1" "$source/$1"
            elif has wget; then
                wget -q -O "$work/$1" "$source/$1"
            else
                fail "downloading needs curl or wget"
            fi ;;
        *://*) fail "$source: the source must be an http or https URL, or a directory" ;;
        *) cp -- "$source/$1" "$work/$1" ;;
    esac || fail "cannot get $source/$1"
}

# Downloads this host's package, checks it against SHA256SUMS, and sets $package to its path.
fetch_package() {
    machine=$(uname -m)
    case $machine in
        x86_64) architecture=amd64 ;;
        aarch64) architecture=arm64 ;;
        *) fail "Windlass runs on x86_64 and aarch64, not on $machine" ;;
    esac
    # 32-bit Raspberry Pi OS runs on a 64-bit kernel.
    [ "$(getconf LONG_BIT 2>/dev/null)" != 32 ] || fail "Windlass needs a 64-bit system; this one has only a 64-bit kernel"
    version='[0-9][0-9A-Za-z.+~-]*'
    case $format in
        deb) pattern="windlass_${version}_${architecture}[.]deb" ;;
        rpm) pattern="windlass-${version}[.]${machine}[.]rpm" ;;
        tar) pattern="windlass-${version}-linux-${architecture}[.]tar[.][gx]z" ;;
    esac
    fetch SHA256SUMS
    tr -d '\r' <"$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]$pattern\$" >"$work/sum" ||
        fail "$source/SHA256SUMS lists no $format package for $architecture"
    name=$(cut -c67- "$work/sum")
    [ "$(wc -l <"$work/sum")" -eq 1 ] || fail "$source/SHA256SUMS lists several versions: $name"
    fetch "$name"
    (cd "$work" && sha256sum -c sum >/dev/null 2>&1) || fail "$source/$name does not match SHA256SUMS; nothing was installed"
    package=$work/$name
}

# Runs a package manager, and waits up to 15 minutes for its locks, which cloud-init and unattended-upgrades take after a boot.
# apt can wait only for dpkg's lock, not for that of its lists or its archives, and dnf 5 may not wait at all.
when_unlocked() {
    waited=0
    until output=$(LC_ALL=C "$@" 2>&1 </dev/null); do
        if ! lock=$(printf '%s\n' "$output" | grep -E 'Could not get lock|locked by another process|Failed to obtain .*transaction lock'); then
            printf '%s\n' "$output" >&2
            return 1
        fi
        [ "$waited" -lt 900 ] || fail "the package manager is still busy; run this again when it has finished: $lock"
        [ $((waited % 60)) != 0 ] || printf 'Waiting for the package manager: %s\n' "$lock" >&2
        sleep 5
        waited=$((waited + 5))
    done
    [ -z "$output" ] || printf '%s\n' "$output"
}

apt_install() {
    when_unlocked apt-get update -qq || echo "The package lists cannot be updated; using the old ones." >&2
    # dpkg asks about existing configuration files whatever the frontend, and needrestart would restart other services.
    when_unlocked env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y -qq --no-remove \
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@"
}

install_packages() {
    [ "$(id -u)" = 0 ] || fail "installing $* needs root"
    echo "Installing $*" >&2
    if has apt-get; then
        apt_install "$@"
    elif has dnf; then
        when_unlocked dnf install -y -q --refresh "$@"
    else
        fail "there is neither apt-get nor dnf; install $* and run this again"
    fi || fail "cannot install $*"
}

has_cni_plugins() { [ -x /usr/lib/cni/ptp ] || [ -x /usr/libexec/cni/ptp ] || [ -x /opt/cni/bin/ptp ]; }

# RHEL 10 has no such package. wladm's preflight decides whether the cluster needs the plugins.
install_cni_plugins() {
    has_cni_plugins || (install_packages containernetworking-plugins) ||
        echo "install.sh: for the pod network, unpack a release of https://github.com/containernetworking/plugins into /opt/cni/bin" >&2
}

# Installs what a tarball cannot depend on.
install_dependencies() {
    set --
    has containerd || set -- "$@" containerd
    has nft || set -- "$@" nftables
    has modprobe || set -- "$@" kmod
    has ip || if has apt-get; then set -- "$@" iproute2; else set -- "$@" iproute; fi
    [ $# = 0 ] || install_packages "$@"
    # Docker's containerd.io contains runc, and conflicts with the package of that name.
    has runc || install_packages runc
    install_cni_plugins
    has rsync || (install_packages rsync) || echo "install.sh: volumes cannot move without rsync" >&2
}

install_tarball() {
    case $name in
        *.xz) has xz || if has apt-get; then install_packages xz-utils; else install_packages xz; fi ;;
    esac
    tar -tf "$package" >/dev/null || fail "cannot unpack $name"
    install_dependencies
    # tar unlinks a file before it writes it, so a running binary and the host's hard link to it stay intact.
    # The directories of the prefix keep their owners and modes.
    mkdir -p "$prefix" || fail "cannot create $prefix"
    tar -xf "$package" -C "$prefix" --strip-components=1 --no-overwrite-dir || fail "cannot write to $prefix"
}

main() {
    format='' prefix=''
    while [ $# -gt 0 ]; do
        case $1 in
            -h | --help) usage; exit ;;
            --format=*) format=${1#*=} ;;
            --prefix=*) prefix=${1#*=} ;;
            --format) format=${2:?needs a value after --format}; shift ;;
            --prefix) prefix=${2:?needs a value after --prefix}; shift ;;
            -*) fail "unknown flag $1; see --help" ;;
            *) break ;;
        esac
        shift
    done
    [ $# -gt 0 ] || { usage >&2; exit 2; }
    source=${1%/}
    shift
    case ${1-init} in
        init | join) ;;
        *) fail "expected init or join after the source, not '$1'; flags go before the source" ;;
    esac
    PATH=$PATH:/usr/sbin:/sbin
    case $format:$prefix in
        :) if has apt-get; then format=deb; elif has dnf; then format=rpm; else format=tar; fi ;;
        :* | tar:*) format=tar ;;
        deb:) has apt-get || fail "--format deb needs apt-get" ;;
        rpm:) has dnf || fail "--format rpm needs dnf" ;;
        deb:* | rpm:*) fail "--prefix applies only to --format tar" ;;
        *) fail "--format must be deb, rpm or tar, not '$format'" ;;
    esac

    # /tmp is often a small tmpfs.
    work=$(mktemp -d "${TMPDIR:-/var/tmp}/windlass.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    # apt reads a local package as an unprivileged user.
    chmod 755 "$work"
    fetch_package
    if [ "$format" = tar ]; then
        prefix=${prefix:-/usr/local}
        install_tarball
    else
        prefix=/usr
        install_packages "$package"
        install_cni_plugins
    fi
    installed=$("$prefix/bin/wladm" --version) || fail "$prefix/bin/wladm is installed, but does not run on this host"
    echo "Installed $installed in $prefix/bin."
    [ $# = 0 ] || "$prefix/bin/wladm" "$@"
}

main "$@"
