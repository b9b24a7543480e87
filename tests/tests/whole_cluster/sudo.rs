//! An ordinary user with sudo, on a host and as the login of `wladm apply`.

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{binary, expect, rejected};

use crate::site::Site;

/// Creates a cluster on cp1 as that user, and runs the commands that wladm suggests.
pub(crate) fn follow_suggestions(site: &mut Site) -> Result<()> {
    // The build directory may be closed to other users, and the hosts share this machine's /root.
    let binaries = binary("");
    site.shell(
        "cp1",
        &format!(
            "mkdir /run/bin /var/lib/root; mount --bind '{}' /run/bin
         sed -i '/^root:/s,:/root:,:/var/lib/root:,' /etc/passwd
         echo 'Defaults secure_path=\"/run/bin:/usr/sbin:/usr/bin\"' >>/etc/sudoers",
            binaries.display()
        ),
    )?;
    let as_user = |line: &str| run_as_user(site, line);
    let init = || {
        // Some configurations of sudo keep HOME.
        let printed = as_user("sudo env HOME=$HOME wladm init")?;
        ensure!(printed.contains("  sudo wladm join "), "{printed}");
        let (_, command) =
            printed.lines().find_map(|line| line.split_once("Try: ")).context("no suggestion")?;
        ensure!(as_user(command)?.contains("cp1"), "{command} shows no node");
        Ok(command.to_owned())
    };

    rejected(as_user("sudo wladm status"), &["`sudo wladm init`"])?;
    as_user("mkdir .kube; echo kind: Config >.kube/config")?;
    expect(&init()?, "sudo wlctl --kubeconfig /etc/windlass/admin.conf get nodes")?;
    expect(&as_user("cat .kube/config")?, "kind: Config")?;
    rejected(as_user("wlctl get nodes"), &["/etc/windlass/admin.conf"])?;

    as_user("rm -r .kube")?;
    expect(&init()?, "wlctl get nodes")?;
    as_user("sudo wladm support-bundle")?;
    expect(&as_user("find . -mindepth 1 ! -user deployer -o -perm /077")?, "")
}

/// Resets cp1, which also removes the user's kubeconfig.
pub(crate) fn reset(site: &mut Site) -> Result<()> {
    site.lab().wladm_on("cp1", "reset --yes")?;
    expect(&run_as_user(site, "ls .kube")?, "")
}

/// Makes worker1's sudo ask for a password until the host is wiped.
pub(crate) fn require_password(site: &mut Site) -> Result<()> {
    const PASSWORD: &str = "an example, not a secret";
    site.shell(
        "worker1",
        &format!("echo 'deployer:{PASSWORD}' | chpasswd -c SHA512; sed -i s/NOPASSWD:// /etc/sudoers"),
    )?;

    for password in [None, Some("wrong")] {
        site.sudo_password = password;
        rejected(site.apply("--yes"), &["sudo needs a valid password"])?;
    }
    site.sudo_password = Some(PASSWORD);
    Ok(())
}

fn run_as_user(site: &Site, line: &str) -> Result<String> {
    let user = "setpriv --reuid deployer --regid deployer --clear-groups --reset-env";
    site.shell("cp1", &format!("{user} sh -ec 'cd; PATH=/run/bin:$PATH; {line}'"))
}
