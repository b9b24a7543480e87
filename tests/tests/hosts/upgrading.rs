//! `wladm upgrade` and `wladm lab upgrade`, on a lab of their own.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_tests::lab::{Lab, binary, eventually, expect};

use crate::retired_bindings;

const COMPONENTS: [&str; 6] = ["store", "apiserver", "scheduler", "controller-manager", "kubelet", "proxy"];
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/example");

/// A directory of links to the binaries under test.
fn release() -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    for name in COMPONENTS.map(|name| format!("windlass-{name}")) {
        symlink(binary(&name), directory.path().join(name))?;
    }
    Ok(directory)
}

/// A release whose kubelet passes the preflight check, but exits when it is started.
fn broken_release() -> Result<TempDir> {
    let directory = release()?;
    let kubelet = directory.path().join("windlass-kubelet");
    fs::remove_file(&kubelet)?;
    fs::write(&kubelet, "#!/bin/sh\ncase \"$*\" in *--help*) exit 0;; esac\nexit 1\n")?;
    fs::set_permissions(kubelet, fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}

/// The command line of each component's process, by node and component.
fn commands(lab: &Lab) -> Result<BTreeMap<(String, String), Vec<String>>> {
    let mut commands = BTreeMap::new();
    for node in serde_json::from_str::<Vec<Value>>(&lab.wladm("status -o json")?)? {
        for service in node["services"].as_array().context("no services")? {
            let name = service["name"].as_str().context("no name")?;
            if COMPONENTS.contains(&name) {
                let line = fs::read_to_string(format!("/proc/{}/cmdline", service["pid"]))?;
                let node = node["name"].as_str().context("no name")?;
                commands.insert((node.into(), name.into()), line.split('\0').map(str::to_owned).collect());
            }
        }
    }
    Ok(commands)
}

/// The directories that a node's components were started from.
fn directories(lab: &Lab, node: &str) -> Result<Vec<PathBuf>> {
    let own = commands(lab)?.into_iter().filter(|((name, _), _)| name == node);
    let mut found: Vec<_> =
        own.filter_map(|(_, line)| Path::new(&line[0]).parent().map(Path::to_owned)).collect();
    found.dedup();
    Ok(found)
}

/// The ID, process and state of each container on the worker, as containerd has them.
fn containers(lab: &Lab) -> Result<Vec<String>> {
    let tasks = lab.wladm("exec worker1 -- ctr --namespace k8s.io tasks list")?;
    let mut lines: Vec<_> = tasks.lines().skip(1).map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}

fn start_example(lab: &Lab) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("web.tar");
    let build = ["image", "build", &format!("{EXAMPLE}/web"), "--tag=example/web:1", "--output"];
    ensure!(Command::new(binary("wladm")).args(build).arg(&archive).output()?.status.success());
    lab.wladm(&format!("image load {} --node worker1", archive.display()))?;
    lab.kubectl(&format!("apply -f {EXAMPLE}/web.yaml"))?;
    lab.kubectl("rollout status deployment/web --timeout=300s").map(drop)
}

/// Creates the Node of a host that is too old.
fn create_old_node(lab: &Lab) -> Result<()> {
    let report = json!({"release": "0.4.0", "configured": true}).to_string();
    let metadata = json!({"name": "old", "annotations": {"windlass.dev/host": report}});
    let file = tempfile::NamedTempFile::new()?;

    fs::write(&file, json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}).to_string())?;
    lab.kubectl(&format!("create -f {}", file.path().display())).map(drop)
}

fn failure(result: Result<String>) -> String {
    result.expect_err("the command fails").to_string()
}

mod disruptive {
    use super::*;

    #[test]
    fn a_broken_release_is_rolled_back_and_a_good_one_restarts_no_container() -> Result<()> {
        let (broken, good) = (broken_release()?, release()?);
        let guard = Lab::create("upgrading", "--workers 1 --subnet 10.233.0.0/24 --isolated --timeout 400")?;
        let lab = &guard.lab;
        start_example(lab)?;
        let (first_commands, first_containers) = (commands(lab)?, containers(lab)?);
        assert_eq!((first_commands.len(), first_containers.len()), (8, 6));
        let upgrade = |to: &TempDir| lab.wladm(&format!("upgrade --programs {}", to.path().display()));
        let on_worker =
            |flag: &str| lab.wladm(&format!("exec worker1 -- {} upgrade {flag}", binary("wladm").display()));

        let error = failure(on_worker(&format!("--from={}", good.path().display())));
        assert!(error.contains("control planes go first"), "{error}");

        create_old_node(lab)?;
        let error = failure(lab.wladm(&format!("upgrade --force --bin-dir {}", good.path().display())));
        assert!(error.contains("old runs release 0.4.0") && error.contains("go through 0.5.0"), "{error}");
        assert_eq!(commands(lab)?, first_commands);
        lab.kubectl("delete node old")?;

        let error = failure(upgrade(&broken));
        assert!(error.contains("kubelet keeps exiting") && error.contains("Rolled back: cp1"), "{error}");
        assert_eq!(commands(lab)?, first_commands);

        retired_bindings::create(lab)?;
        upgrade(&good)?;
        retired_bindings::ensure_deleted(lab)?;
        for node in ["cp1", "worker1"] {
            assert_eq!(directories(lab, node)?, [good.path().canonicalize()?]);
        }
        let backups = lab.wladm("exec cp1 -- ls /var/lib/windlass/backups")?;
        assert!(backups.contains("upgrade"), "{backups}");
        assert_eq!(upgrade(&good)?.matches("Nothing to do").count(), 2);

        on_worker("--rollback")?;
        assert_eq!(directories(lab, "worker1")?, [binary("").canonicalize()?]);
        assert_eq!(containers(lab)?, first_containers);

        lab.kubectl("scale deployment/web --replicas=4")?;
        eventually("a new pod to be ready", || {
            expect(&lab.kubectl("get deployment/web -o jsonpath={.status.readyReplicas}")?, "4")
        })?;
        guard.finish(crate::volumes::an_image_volume_is_mounted_by_containerd_2(lab))
    }
}
