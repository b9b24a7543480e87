//! Makes a lab's machines nodes by running `wladm init` and `wladm join` inside them.

use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use wladm_host::config::HttpProxy;
use wladm_host::files;
use wladm_host::machine::Machine;
use wladm_host::progress::Progress;

use super::disk::DONE;
use super::machine;
use super::state::{Lab, Setup};

/// Where `wladm init` finds the lab's configuration on the first node.
pub(crate) const CONFIG: &str = "/var/lib/windlass/lab-config.yaml";

/// Runs `init` on the first machine and `join` on the others, unless they have been through that.
pub(crate) fn create_nodes(lab: &Lab, progress: &mut Progress, timeout: u64) -> Result<()> {
    if lab.setup != Setup::Join {
        return Ok(());
    }
    let done = |machine: &Machine| lab.machine_directory(&machine.name).join(DONE);
    let finish = |machine: &Machine, child: Child| {
        output(&machine.name, child)?;
        files::write_public(&done(machine), "").map(drop)
    };
    let flags = [
        format!("--bin-dir={}", lab.binaries.directory.display()),
        format!("--store={}", lab.binaries.store.display()),
        format!("--timeout={timeout}"),
    ];
    let set_up = |machine: &Machine, command: &str| {
        spawn(lab, machine, command.split_whitespace().chain(flags.iter().map(String::as_str)))
    };
    let members = &lab.cluster.members;
    let joined = members.iter().filter(|one| done(one).exists());
    let source = joined.min_by_key(|one| machine::init_of(lab, &one.name).is_none()).unwrap_or(&members[0]);
    if !done(source).exists() {
        progress.show(&format!("Creating the cluster on {}", source.name));
        files::write_secret(&lab.root(&source.name).join(&CONFIG[1..]), lab.cluster_config().to_yaml()?)?;
        finish(source, set_up(source, &format!("init --config={CONFIG}"))?)?;
    }
    for control_plane in [true, false] {
        let new = lab.machines.iter().filter(|one| one.control_plane == control_plane && !done(one).exists());
        let new: Vec<_> = new.collect();
        let join = |machine: &Machine| {
            // By name, as an earlier machine of that name may have got a certificate and then failed.
            let admits =
                if control_plane { "--control-plane".to_owned() } else { format!("--node={}", machine.name) };
            let command =
                output(&source.name, spawn(lab, source, ["token", "create", &admits].into_iter())?)?;
            set_up(
                machine,
                command.strip_prefix("wladm ").context("`wladm token create` printed no command")?,
            )
        };
        // The store takes one new member at a time.
        for batch in new.chunks(if control_plane { 1 } else { 8 }) {
            progress.show(&format!(
                "Joining {}",
                wladm_host::text::comma_separated(batch.iter().map(|one| &one.name))
            ));
            let children = batch.iter().copied().map(join).collect::<Result<Vec<_>>>()?;
            let results: Vec<_> = batch.iter().zip(children).map(|(one, child)| finish(one, child)).collect();
            results.into_iter().collect::<Result<()>>()?;
        }
    }
    Ok(())
}

/// Starts wladm inside a machine.
pub(crate) fn spawn<'a>(
    lab: &Lab,
    machine: &Machine,
    arguments: impl Iterator<Item = &'a str>,
) -> Result<Child> {
    let mut command = machine::lab_command(lab)?;
    command.args(["exec", &machine.name, "--"]).arg(std::env::current_exe()?).args(arguments);
    // This machine's proxy may be out of a node's reach, as on loopback.
    for name in HttpProxy::VARIABLES {
        command.env_remove(name);
    }
    Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// Waits for what [`spawn`] started, and returns what it printed.
pub(crate) fn output(name: &str, child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.split_once("wladm: ").map_or(&*stderr, |(_progress, error)| error);
    ensure!(output.status.success(), "on {name}: {}", stderr.trim());
    Ok(String::from_utf8(output.stdout)?)
}
