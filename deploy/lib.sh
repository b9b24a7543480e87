# shellcheck shell=bash
# What deploy/up and deploy/test share: who builds, who runs the lab, and where their files are.
#
# A script that needs a lab becomes root once, at its start, since sudo would ask for the password again after a long
# build. Whatever writes to the clone or to the cache then runs through `as_user`.

fail() { printf '%s: %s\n' "$0" "$*" >&2; exit 1; }

# Runs a script again through sudo, with the caller's environment, unless the caller is root.
become_root() { # SCRIPT ARGUMENT...
  [ "$(id -u)" != 0 ] || return 0
  command -v sudo >/dev/null || fail "a lab needs root, and sudo is missing: run this as root"
  echo "A lab needs root, so this uses sudo. The build runs as $(id -un)." >&2
  sudo true || fail "sudo failed"

  # In arguments, the variables would show in the process list and in sudo's log.
  local environment
  environment=$(mktemp)
  (unset "${!SUDO_@}"; export -p) >"$environment"
  # shellcheck disable=SC2016
  exec sudo bash -c '. "$0"; rm "$0"; exec "$@"' "$environment" "$@"
}

# Runs a command as the user who builds.
as_user() {
  if [ "$WINDLASS_BUILD_UID" = "$(id -u)" ]; then
    "$@"
  else
    local name
    name=$(id -un "$WINDLASS_BUILD_UID")
    setpriv --reuid "$WINDLASS_BUILD_UID" --regid "$(id -g "$name")" --init-groups \
      env HOME="$WINDLASS_BUILD_HOME" USER="$name" LOGNAME="$name" "$@"
  fi
}

# Chooses the user who builds and finds their Rust. Sets $cache and $CARGO_TARGET_DIR.
find_build_user() {
  # Files in images and packages must be readable by everyone.
  umask 022
  PATH=$PATH:/usr/sbin:/sbin

  if [ "$(id -u)" = 0 ] && [ "${SUDO_UID:-0}" != 0 ]; then
    export WINDLASS_BUILD_UID=$SUDO_UID WINDLASS_BUILD_HOME=${WINDLASS_BUILD_HOME:-$HOME}
    as_user test -O "$WINDLASS_BUILD_HOME" || WINDLASS_BUILD_HOME=$(home_of "$SUDO_UID")
    [ -O "$HOME" ] || HOME=$(home_of 0)
    as_user test -w "${TMPDIR:-/tmp}" || unset TMPDIR
    # After `sudo -i`, the clone or the only Rust may be root's.
    if ! { as_user test -w "$PWD" && has_rust; } && (build_as_caller; has_rust); then build_as_caller; fi
  else
    build_as_caller
  fi

  has_rust || fail "Rust is missing for $(id -un "$WINDLASS_BUILD_UID"): see https://rustup.rs." \
    ${SUDO_UID:+"If it is installed outside ~/.cargo, run this without sudo."}
  PATH=$(path_with_rust)
  cache=${XDG_CACHE_HOME:-$WINDLASS_BUILD_HOME/.cache}/windlass
  export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target}
}

# Clones share the build directory, and Cargo compares only modification times. It would therefore take another
# clone's newer build for this one's. The libraries from crates.io are the same for all clones, and stay.
remove_other_clones_build() { # PROFILE
  local directory=$CARGO_TARGET_DIR/${1/#dev/debug} record
  record=$cache/clones/$(sha256sum <<<"$directory" | cut -c-16)
  [ "$(cat "$record" 2>/dev/null)" != "$(pwd -P)" ] || return 0

  [ ! -d "$directory" ] || as_user cargo clean --quiet --workspace --profile "$1"
  as_user mkdir -p "$cache/clones"
  pwd -P | as_user tee "$record" >/dev/null
}

# Links a static busybox into a directory. Debian's is unpacked, since installing it would remove the package busybox.
link_busybox() { # DIRECTORY
  local busybox=/bin/busybox
  if [ ! -x $busybox ] || ldd $busybox &>/dev/null; then
    as_user deploy/unpack-packages "$cache/debian/busybox" busybox-static
    busybox=$(find "$cache/debian/busybox" -type f -path '*/bin/busybox')
  fi
  as_user mkdir -p "$1"
  as_user ln -sf "$busybox" "$1/busybox"
}

build_as_caller() { export WINDLASS_BUILD_UID=$EUID WINDLASS_BUILD_HOME=$HOME; }
home_of() { getent passwd "$1" | cut -d: -f6; }
path_with_rust() { echo "${CARGO_HOME:-$WINDLASS_BUILD_HOME/.cargo}/bin:$PATH"; }
has_rust() { as_user env PATH="$(path_with_rust)" sh -c 'command -v cargo' >/dev/null; }
