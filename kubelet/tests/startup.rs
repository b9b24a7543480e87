//! Starts the binary, which executes itself again to rename its process.

use std::process::Command;

const KUBELET: &str = env!("CARGO_BIN_EXE_windlass-kubelet");
const VERSION: &str = concat!("windlass-kubelet ", env!("CARGO_PKG_VERSION"), "\n");

#[test]
fn reexec_keeps_the_arguments() {
    let output = Command::new(KUBELET).args(["--hostname-override", "", "--version"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(String::from_utf8_lossy(&output.stdout), VERSION);
}

/// `cargo xtask dist` runs it this way on the oldest supported glibc.
#[test]
fn starts_through_the_dynamic_loader() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let loader = maps.split_whitespace().find(|path| path.contains("/ld-") && path.contains(".so")).unwrap();
    let output = Command::new(loader).args([KUBELET, "--version"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), VERSION);
}
