//! The scripts in deploy/ as guests on a machine: the real apt on a scratch root, and a stand-in for a user's Rust.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

/// Points apt and dpkg at an empty root, with a repository that `publish NAME FIELD...` adds to.
const APT: &str = r#"
    mkdir -p bin repository root/etc/apt/{apt.conf.d,preferences.d} root/var/{lib/dpkg,log/apt} \
        root/var/{lib/apt/lists,cache/apt/archives}/partial
    : >root/var/lib/dpkg/status
    ln -s /bin/false bin/systemctl
    echo "deb [trusted=yes] copy:$PWD/repository ./" >root/etc/apt/sources.list
    printf '%s "%s";\n' Dir "$PWD/root" Dir::State::status "$PWD/root/var/lib/dpkg/status" APT::Sandbox::User root \
        DPkg::Options:: "--root=$PWD/root" DPkg::Options:: --log=/dev/null >apt.conf
    export APT_CONFIG=$PWD/apt.conf DPKG_ADMINDIR=$PWD/root/var/lib/dpkg PATH=$PWD/bin:$PATH
    publish() {
        mkdir -p "source/$1/DEBIAN"
        echo genuine >"source/$1/$1.txt"
        printf '%s\n' "Package: $1" Version:1 Architecture:all Maintainer:test Description:test "${@:2}" |
            tee "source/$1/DEBIAN/control" >>repository/Packages
        dpkg-deb -Znone --build "source/$1" "repository/$1.deb" >&2
        printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' "$1.deb" "$(wc -c <"repository/$1.deb")" \
            "$(sha256sum "repository/$1.deb")" >>repository/Packages
    }
    installed() { (cd root && echo *.txt); }
"#;

/// Creates the user alice and her clone. `rustup USER` installs a cargo that reports how it was run, and ends the script.
const USERS: &str = r#"
    mkdir -p bin root alice/clone/tests
    cp -r "$REPO/deploy" alice/clone
    cp "$REPO/tests/tools.sh" alice/clone/tests
    echo '#!/bin/sh' >alice/clone/deploy/install-packages
    chown -R 1234 alice
    chmod 755 .
    printf '%s\n' "root:x:0:0::$PWD/root:" "alice:x:1234:1234::$PWD/alice:" >passwd
    mount --bind passwd /etc/passwd
    for binary in /usr/bin/cargo /usr/local/bin/cargo; do [ ! -e $binary ] || mount --bind /dev/null $binary; done
    rustup() {
        mkdir -p "$1/.cargo/bin"
        printf '%s\n' '#!/bin/sh' 'echo "cargo: $(id -un) $HOME $CARGO_TARGET_DIR"; exit 1' >"$1/.cargo/bin/cargo"
        chmod +x "$1/.cargo/bin/cargo"
        chown -R "$1" "$1/.cargo"
    }
    run() { env -i PATH=/usr/bin:/bin HOME="$PWD/root" "$@" 2>&1 | grep -oE 'cargo: .*|Rust is missing for \w+' | sed "s|$PWD||g"; }
"#;

const AS_ALICE: &str = "cargo: alice /alice /alice/.cache/windlass/target";
const AS_ROOT: &str = "cargo: root /root /root/.cache/windlass/target";

#[test]
fn no_package_is_removed_and_a_provided_one_is_accepted() -> Result<()> {
    let script = r#"
        publish containerd
        publish containerd.io 'Provides: runc, containerd (= 2)' 'Conflicts: containerd'
        publish busybox
        publish busybox-static 'Conflicts: busybox'
        publish nftables
        "$REPO/deploy/install-packages" containerd.io busybox

        "$REPO/deploy/install-packages" containerd nftables
        "$REPO/deploy/install-packages" busybox-static 2>error || grep -o 'cannot install.*' error
        installed
    "#;
    let expected = [
        "cannot install busybox-static without removing busybox",
        "busybox.txt containerd.io.txt nftables.txt",
    ];
    assert_eq!(run(APT, script)?, expected);
    Ok(())
}

#[test]
fn only_a_verified_package_is_unpacked() -> Result<()> {
    let script = r#"
        unpack() { "$REPO/deploy/unpack-packages" "$@" 2>error || grep -oE 'cannot download.*|is not empty' error; }
        publish kubectl
        publish forged
        sed -i s/genuine/changed/ repository/forged.deb

        unpack cache/tools kubectl
        unpack cache/tools forged
        unpack source kubectl
        sed -i 's/.trusted=yes.//' root/etc/apt/sources.list
        unpack unsigned/tools kubectl
        echo */tools/*
        installed
    "#;
    let expected = [
        "cannot download forged",
        "is not empty",
        "cannot download kubectl",
        "cache/tools/kubectl.txt",
        "*.txt",
    ];
    assert_eq!(run(APT, script)?, expected);
    Ok(())
}

#[test]
fn under_sudo_the_calling_user_builds() -> Result<()> {
    let script = r#"
        run SUDO_UID=1234 alice/clone/deploy/up
        rustup alice
        rustup root
        run SUDO_UID=1234 alice/clone/deploy/up
        run SUDO_UID=1234 alice/clone/deploy/test reference
        run SUDO_UID=1234 HOME="$PWD/alice" alice/clone/deploy/up
        find alice ! -user alice
    "#;
    assert_eq!(run(USERS, script)?, ["Rust is missing for alice", AS_ALICE, AS_ALICE, AS_ALICE]);
    Ok(())
}

#[test]
fn root_builds_if_the_clone_or_the_only_rust_is_its_own() -> Result<()> {
    let script = r#"
        rustup root
        run alice/clone/deploy/up
        run SUDO_UID=1234 alice/clone/deploy/up
        rustup alice
        cp -r alice/clone root
        run SUDO_UID=1234 root/clone/deploy/up
    "#;
    assert_eq!(run(USERS, script)?, [AS_ROOT; 3]);
    Ok(())
}

#[test]
fn without_sudo_typed_the_environment_reaches_the_build() -> Result<()> {
    // /tmp may be nosuid, so the stand-in for sudo gets to root by a capability.
    let script = r#"
        rustup alice
        printf '%s\n' '#!/bin/sh' 'exec setpriv --reuid 0 env -i PATH=/usr/bin:/bin SUDO_UID=1234 "$@"' >bin/sudo
        chmod +x bin/sudo
        run HOME="$PWD/alice" PATH="$PWD/bin:/usr/bin:/bin" CARGO_TARGET_DIR='/a $b' \
            setpriv --reuid 1234 --inh-caps +setuid --ambient-caps +setuid alice/clone/deploy/up
    "#;
    assert_eq!(run(USERS, script)?, ["cargo: alice /alice /a $b"]);
    Ok(())
}

#[test]
fn a_clone_runs_its_own_code_and_is_built_only_after_another() -> Result<()> {
    let script = format!(
        r#"
        . "$REPO/deploy/lib.sh"
        export CARGO_TARGET_DIR=$PWD/target PATH=$(dirname "{cargo}"):$PATH WINDLASS_BUILD_UID=$EUID
        cache=$PWD/cache
        for clone in first 'the second'; do
            mkdir -p "$clone/src"
            printf '%s\n' '[package]' 'name = "example"' 'edition = "2024"' >"$clone/Cargo.toml"
            echo "fn main() {{ println!(\"$clone\") }}" >"$clone/src/main.rs"
        done
        for clone in first 'the second' 'the second'; do
            (cd "$clone" && remove_other_clones_build dev && cargo run 2>&1) | grep -oE 'Compiling|^[a-z].*'
        done
        "#,
        cargo = env!("CARGO")
    );
    assert_eq!(run("", &script)?, ["Compiling", "first", "Compiling", "the second", "the second"]);
    Ok(())
}

#[test]
fn findings_of_another_version_of_a_linter_fail_no_stage() -> Result<()> {
    let script = format!(
        r#"
        cd "$REPO"
        cache=/nonexistent
        . tests/tools.sh
        as_user() {{ "$@"; }}
        skip() {{ echo skipped; }}
        rustc() {{ echo "rustc $version (0 2027-01-01)"; }}
        for version in {recorded}.1 {recorded}0.0 2.0.0; do lint rust false || echo failed; done
        "#,
        recorded = env!("CARGO_PKG_RUST_VERSION")
    );
    assert_eq!(run("", &script)?, ["failed", "skipped", "skipped"]);
    Ok(())
}

#[test]
fn the_workflows_use_the_recorded_rust() -> Result<()> {
    for name in ["release.yaml", "test.yaml"] {
        let workflow = fs::read_to_string(repository().join(".github/workflows").join(name))?;
        assert!(workflow.contains(concat!(" rust:", env!("CARGO_PKG_RUST_VERSION"), "-")), "{name}");
    }
    Ok(())
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs a script in an empty directory, with its own mounts and no network. Returns the lines that it prints.
fn run(setup: &str, script: &str) -> Result<Vec<String>> {
    // Another user must be able to reach it, whatever TMPDIR is.
    let directory = tempfile::tempdir_in("/tmp")?;
    let output = Command::new("unshare")
        .args(["--mount", "--net", "bash", "-ec", &format!("umask 022{setup}{script}")])
        .env("REPO", repository())
        .current_dir(&directory)
        .output()?;

    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
}
