//! The scheduler's configuration file on a control plane.

use std::fs;

use anyhow::Result;
use sha2::{Digest, Sha256};

use super::host::Host;
use crate::files;
use crate::machine::ETC;

const PREFIX: &str = "scheduler-config-";

/// Path and content, if the cluster has a `schedulerConfig`. The path holds a hash of the content, so that a
/// change of the content changes a flag, which restarts the scheduler.
pub(super) fn file(host: &Host) -> Option<(String, String)> {
    let config = host.cluster.config.scheduler_config.as_ref().filter(|_| host.machine.control_plane)?;
    let text = api::yaml::print(config);
    let hash = crate::text::hex(&Sha256::digest(&text)[..6]);
    Some((format!("{ETC}/{PREFIX}{hash}.yaml"), text))
}

/// Writes the file, and removes those of earlier configurations.
pub(super) fn write_file(host: &Host) -> Result<()> {
    let wanted = file(host).map(|(path, text)| (host.path(path), text));
    if let Some((path, text)) = &wanted {
        files::write_secret(path, text)?;
    }
    for entry in fs::read_dir(host.path(ETC)).into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name();
        let hash = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(".yaml"));
        let is_managed = hash.is_some_and(|hash| hash.len() == 12 && u64::from_str_radix(hash, 16).is_ok());
        if is_managed && wanted.as_ref().is_none_or(|(path, _)| *path != entry.path()) {
            files::remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::Component;
    use crate::node::services;

    #[test]
    fn the_flag_follows_the_content_and_only_our_earlier_files_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let users = host.path(ETC).join("scheduler-config-mine.yaml");
        files::write_public(&users, "").unwrap();
        let mut apply = |config| {
            host.cluster.config.scheduler_config = config;
            write_file(&host).unwrap();
            let flags = services::component(&host, Component::Scheduler).arguments;
            flags.iter().find_map(|flag| Some(host.path(flag.strip_prefix("--config=")?)))
        };
        let first = apply(Some(json!({"percentageOfNodesToScore": 10}))).unwrap();
        let second = apply(Some(json!({"percentageOfNodesToScore": 20}))).unwrap();
        assert_eq!(files::read(&second).unwrap(), "percentageOfNodesToScore: 20\n");
        assert_eq!(apply(None), None);
        assert_eq!([first.exists(), second.exists(), users.exists()], [false, false, true]);
    }
}
