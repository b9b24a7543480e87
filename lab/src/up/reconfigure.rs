//! Applies what `lab up` changes in the configuration of a running cluster.

use anyhow::{Context, Result};
use wladm_host::config::{BuiltIn, ClusterConfig, Component};
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::progress::Progress;

use super::args::UpArgs;
use crate::setup::{output, spawn};
use crate::state::{GRACE_FLAG, Lab};

/// The new configuration on the first node. It exists until a rollout has reached all nodes.
const PENDING: &str = "/var/lib/windlass/lab-pending-config.yaml";

/// Rolls out `config` and the flags. The lab's state records them only after the nodes have accepted them.
pub(super) fn run(
    lab: &mut Lab,
    config: Option<ClusterConfig>,
    args: &UpArgs,
    progress: &mut Progress,
) -> Result<()> {
    let first = lab.cluster.members[0].clone();
    let name = &first.name;
    let pending = lab.root(name).join(&PENDING[1..]);
    if config.is_none()
        && args.node_monitor_grace_period.is_none()
        && lab.registry.is_none()
        && !pending.exists()
    {
        return Ok(());
    }
    let host = Host::find(&lab.root(name))?.with_context(|| {
        format!("{name} must reboot first: run `{}`, then this again", lab.suggest("stop"))
    })?;
    let running = host.cluster.config;
    let wanted = change(lab, &running, config, args.node_monitor_grace_period);
    // The node gets the file as the user wrote it, since only there 1.36 differs from an absent release.
    let mut effective = wanted.clone();
    effective.keep_release_of(&running);
    if effective != running || pending.exists() {
        progress.show("Applying the configuration");
        files::write_secret(&pending, wanted.to_yaml()?)?;
        let command = format!("config apply --all --timeout={} {PENDING}", args.timeout);
        output(name, spawn(lab, &first, command.split(' '))?)?;
        files::remove(&pending)?;
    }
    lab.save()
}

/// Returns the cluster's new configuration. Without a `file`, changes made by `wladm config apply` stay.
fn change(
    lab: &mut Lab,
    running: &ClusterConfig,
    file: Option<ClusterConfig>,
    grace_seconds: Option<u32>,
) -> ClusterConfig {
    let mut wanted = running.clone();
    if let Some(seconds) = grace_seconds {
        lab.cluster.node_grace_seconds = seconds;
        if !lab.config.as_ref().is_some_and(sets_grace_period) {
            let flags = wanted.extra_flags.entry(Component::ControllerManager).or_default();
            flags.retain(|flag| !flag.starts_with(&format!("--{GRACE_FLAG}=")));
            flags.push(format!("--{GRACE_FLAG}={seconds}s"));
        }
    }
    if file.is_some() {
        lab.config = file;
        wanted = lab.cluster_config();
        wanted.disable.extend(lab.has_plain_secrets().then_some(BuiltIn::SecretsEncryption));
    }
    lab.trust_registry(&mut wanted);
    wanted
}

pub(super) fn sets_grace_period(config: &ClusterConfig) -> bool {
    config.extra_flag(Component::ControllerManager, GRACE_FLAG).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_chooses_a_load_balancer_gets_no_range() {
        let mut lab = Lab::example();
        let running = lab.cluster_config();
        for (node_load_balancer, has_range) in [(None, true), (Some(true), false), (Some(false), false)] {
            let file = ClusterConfig { node_load_balancer, ..ClusterConfig::default() };
            assert_eq!(change(&mut lab, &running, Some(file), None).load_balancer_range.is_some(), has_range);
        }
    }

    #[test]
    fn a_flag_changes_only_its_own_setting_and_a_file_keeps_the_flags() {
        let mut lab = Lab::example();
        let mut running = lab.cluster_config();
        running.registries.insert("by-hand.test".to_owned(), Default::default());
        assert_eq!(change(&mut lab, &running, None, Some(20)), running);

        lab.registry = "127.0.0.1:5001".parse().ok();
        for (file, seconds) in [(None, Some(77)), (Some(ClusterConfig::default()), None)] {
            let wanted = change(&mut lab, &running, file.clone(), seconds);
            assert_eq!(wanted.registries.contains_key("by-hand.test"), file.is_none());
            assert_eq!(wanted.registries["localhost:5001"].mirrors, ["http://10.9.8.1:5001"]);
            assert_eq!(
                wanted.extra_flags[&Component::ControllerManager],
                ["--node-monitor-grace-period=77s"]
            );
        }
    }
}
