//! Programs written for release 0.3.0 (22a18eb0), with the names of earlier releases too.
//!
//! If they stop compiling, users' programs do as well: fix the library, and leave them as they are. They spell out
//! types, which `cargo xtask api-check` does not compare.

#![allow(deprecated, reason = "released names must keep working")]
#![allow(dead_code, reason = "the calls that need a server are checked by compiling them")]

extern crate process as windlass_process;

mod controller;
mod operator;

#[test]
fn the_manual_shows_the_program_that_compiles() {
    let (_comment, program) = include_str!("controller.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../../docs/develop/client.md").contains(program));
}

/// A program can enable only one version of k8s-openapi, so ours must stay the one that released programs name.
#[test]
fn the_workspace_enables_the_released_version_of_k8s_openapi() {
    let workspace = include_str!("../../../../Cargo.toml");
    let dependency = workspace.lines().find(|line| line.starts_with("k8s-openapi ")).unwrap();
    assert!(dependency.contains(r#"version = "0.29""#) && dependency.contains(r#"features = ["v1_36"]"#));
}
