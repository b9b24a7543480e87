//! Checks that try the real thing, in a throw-away namespace or directory: an overlay mount, and the proxy's rules and
//! VXLAN device.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};

use super::{Findings, filesystems};
use crate::config::Component;
use crate::network::endpoint::on_thread;
use crate::node::host::Host;
use crate::node::runtime::{self, cni};
use crate::text::comma_separated;

/// Mounts an overlay on the filesystem where containerd will keep its snapshots.
pub(super) fn overlay(host: &Host) -> Option<String> {
    let root = filesystems::resolve(host, runtime::snapshotters::roots(host).get("overlayfs")?);
    if !super::has_overlay() {
        return Some("the kernel has no overlayfs: boot one with CONFIG_OVERLAY_FS".to_owned());
    }
    let directory = root.ancestors().find(|one| one.is_dir())?;
    let error = mount_overlay(directory).err()?;
    Some(format!(
        "the filesystem of {} cannot hold containers' overlay mounts ({error}): mount ext4, btrfs or XFS with ftype=1 \
         at {}, or set `containerd: {{snapshotter: native}}`, which copies every layer",
        directory.display(),
        filesystems::mount_point(&root).display()
    ))
}

fn mount_overlay(parent: &Path) -> io::Result<()> {
    let directory = tempfile::Builder::new().prefix(".wladm-preflight").tempdir_in(parent)?;
    let [lower, upper, work, merged] =
        ["lower", "upper", "work", "merged"].map(|name| directory.path().join(name));
    [&lower, &upper, &work, &merged].into_iter().try_for_each(fs::create_dir)?;
    fs::write(lower.join("file"), "")?;
    let options =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        mount(Some("overlay"), &merged, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;
        // A filesystem without d_type mounts, and then lists what a layer has deleted.
        let listed = fs::remove_file(merged.join("file")).and_then(|()| Ok(fs::read_dir(&merged)?.count()));
        umount(&merged)?;
        if listed? == 0 { Ok(()) } else { Err(io::Error::other("deleted files stay visible")) }
    })
}

/// Has the proxy load its rules, create a VXLAN device and look for the CNI configuration of another network.
pub(super) fn proxy(host: &Host) -> Findings {
    let (config, binary) = (&host.cluster.config, host.binaries.binary(Component::Proxy));
    let run = |flags: &[String]| Command::new(&binary).args(flags).stdin(Stdio::null()).output();
    // `binaries` reports one that cannot be run.
    let Ok(help) = run(&["--help".to_owned()]) else { return Findings::default() };
    if !crate::node::help::lists(&String::from_utf8_lossy(&help.stdout), "--preflight") {
        let warning = format!(
            "the nftables rules, a VXLAN device and the CNI configuration directory were not checked, because {} has \
             no --preflight: install the binaries of this wladm's release",
            binary.display()
        );
        return Findings { warnings: vec![warning], ..Findings::default() };
    }
    let mode = config.pod_network_flag();
    let ranges = comma_separated(config.pod_ranges.iter().map(|range| range.0));
    let directory = cni::proxy_directory(host);
    let mut flags = vec![
        "--preflight".to_owned(),
        format!("--cluster-cidr={ranges}"),
        format!("--cni-conf-dir={directory}"),
    ];
    flags.extend(mode.map(|mode| format!("--pod-network={mode}")));
    match run(&flags) {
        Ok(output) => {
            let [stdout, stderr] =
                [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
            proxy_findings(output.status.success(), &stdout, &stderr)
        }
        Err(error) => vec![format!("cannot run {}: {error}", binary.display())].into(),
    }
}

fn proxy_findings(has_passed: bool, stdout: &str, stderr: &str) -> Findings {
    let mut findings = Findings::default();
    for line in stdout.lines().filter(|line| !line.trim().is_empty()) {
        match line.strip_prefix("warning: ") {
            Some(warning) => findings.warnings.push(warning.to_owned()),
            None if has_passed => {}
            None => findings.problems.push(line.to_owned()),
        }
    }
    if !has_passed && findings.problems.is_empty() {
        findings.problems.push(format!("`windlass-proxy --preflight` failed: {}", stderr.trim()));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_the_proxys_trial_is_never_lost() {
        let findings = proxy_findings(false, "warning: no VXLAN\nold nftables: upgrade it\n", "");
        assert_eq!(
            (findings.problems, findings.warnings),
            (vec!["old nftables: upgrade it".into()], vec!["no VXLAN".into()])
        );
        assert_eq!(
            proxy_findings(false, "", "killed\n").problems,
            ["`windlass-proxy --preflight` failed: killed"]
        );
        assert!(proxy_findings(true, "warning: no VXLAN\n", "").problems.is_empty());
    }

    #[test]
    fn a_trial_that_the_proxy_lacks_is_reported() {
        let (mut host, binaries) = (Host::example(Path::new("/")), tempfile::tempdir().unwrap());
        host.binaries.directory = binaries.path().to_owned();
        std::os::unix::fs::symlink("/bin/true", host.binaries.binary(Component::Proxy)).unwrap();
        let Findings { problems, warnings, .. } = proxy(&host);
        assert!(problems.is_empty() && warnings.concat().contains("were not checked"), "{warnings:?}");
    }
}
