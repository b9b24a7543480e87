//! What a step was planned for, as its host checks it just before the step.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use client::Key;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use wladm_host::cluster;
use wladm_host::node::host::Host;
use wladm_host::node::members::{self, Store};
use wladm_host::node::pod_traces;

use crate::model::certificates;
use crate::model::first_run::{self, FirstRun};
use crate::model::observed::Member;

const CHANGED: &str = "since the plan was made: run the command again";

/// What is installed on a host. Each request has the one that the run saw last.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Installation {
    Nothing,
    Node { name: String, has_store: bool, cas: Vec<String> },
}

/// A state that can change without any command, and so despite the lock.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Precondition {
    /// Only what every request checks: the lock and the [`Installation`].
    Locked,
    /// The host of this name has not come back.
    Lost(String),
    /// This host's store member, if any, is not needed.
    NoVote,
    /// The cluster holds nothing of a user's.
    Unused,
    /// This host has nothing of a user's, whatever the cluster's founder says.
    Idle,
}

impl Installation {
    pub(super) fn of(member: Option<&Member>) -> Self {
        member.map_or(Self::Nothing, |member| Self::Node {
            name: member.name.clone(),
            has_store: member.control_plane,
            cas: member.cas.clone(),
        })
    }

    pub(super) fn ensure_is(&self, host: Option<&Host>) -> Result<()> {
        match (self, host) {
            (Self::Nothing, None) => {}
            (Self::Nothing, Some(host)) => {
                bail!("the host has become the node {} {CHANGED}", host.machine.name)
            }
            (Self::Node { .. }, None) => bail!("the host has been reset {CHANGED}"),
            (Self::Node { name, has_store, cas }, Some(host)) => {
                let present = certificates::pins(host.cluster.ca.as_bytes());
                let is_same_cluster = cas.is_empty() || cas.iter().any(|ca| present.contains(ca));

                ensure!(is_same_cluster, "the host has joined another cluster {CHANGED}");
                ensure!(
                    *name == host.machine.name,
                    "the host has become the node {} {CHANGED}",
                    host.machine.name
                );
                ensure!(
                    *has_store == host.machine.control_plane,
                    "the host has become {} {CHANGED}",
                    host.role()
                );
            }
        }
        Ok(())
    }
}

impl Precondition {
    pub(super) async fn ensure(&self) -> Result<()> {
        match self {
            Self::Locked => Ok(()),
            Self::Lost(name) => ensure_lost(&Host::open()?, name).await,
            Self::NoVote => ensure_no_vote(&Host::open()?).await,
            Self::Idle => ensure_idle(&Host::open()?).await,
            Self::Unused => ensure_unused(&Host::open()?).await,
        }
    }
}

/// Asks the host's own peers: the run may have asked another side, such as a rehearsed restore with the same keys.
pub(super) async fn ensure_no_vote(host: &Host) -> Result<()> {
    if host.store.is_none() {
        return Ok(());
    }

    let Ok(store) = Store::connect(host, None).await else { return Ok(()) };
    ensure!(
        store.member(&host.machine).is_none_or(|member| member.is_learner),
        "{0} votes in a store that works, so its data was left alone. If a restore has replaced that store, run \
         `wladm store fence --yes` on {0}",
        host.machine.name
    );
    Ok(())
}

/// Those of `directories` that hold something.
pub(super) fn occupied(mut directories: Vec<PathBuf>) -> Vec<PathBuf> {
    directories.retain(|directory| has_data(directory));
    directories
}

fn has_data(directory: &Path) -> bool {
    let mut names = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(b"."))
}

async fn ensure_lost(host: &Host, name: &str) -> Result<()> {
    let is_back = match host.cluster.witnesses.iter().find(|witness| witness.name == name) {
        Some(witness) => members::status(host, witness).await.is_ok(),
        None => {
            let node = host.connect().await?.api::<Node>().get(&Key::new("", name)).await?;
            node.as_ref().is_some_and(cluster::is_ready)
        }
    };

    ensure!(!is_back, "{name} has come back {CHANGED}");
    Ok(())
}

async fn ensure_unused(host: &Host) -> Result<()> {
    let is_unused = match host.connect().await {
        Ok(client) => first_run::is_unused(&client).await?,
        Err(_) => FirstRun::of(host)? == FirstRun::Abandoned || !has_data(&host.volume_directory()),
    };

    ensure!(
        is_unused,
        "the cluster is in use, so it is not created anew: set the changed values of the file back"
    );
    Ok(())
}

async fn ensure_idle(host: &Host) -> Result<()> {
    let mut is_idle = pod_traces::running(&host.root).is_empty();
    if host.machine.control_plane
        && !host.settings.witness
        && let Ok(client) = host.connect().await
    {
        is_idle &= first_run::is_unused(&client).await?;
    }

    ensure!(
        is_idle,
        "this host runs pods or its cluster is in use, so it is not reset: set the changed values of the file back"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_with_pods_rejects_a_start_over() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.machine.control_plane = false;
        let processes =
            host.path("/sys/fs/cgroup/kubepods/pod0f6e2d1c-3b4a-4c5d-8e7f-9a0b1c2d3e4f/cgroup.procs");

        wladm_host::files::write_public(&processes, "").unwrap();
        ensure_idle(&host).await.unwrap();

        wladm_host::files::write_public(&processes, "4711\n").unwrap();
        assert!(ensure_idle(&host).await.unwrap_err().to_string().contains("runs pods"));
    }

    #[test]
    fn a_request_is_for_the_installation_that_was_inspected() {
        let host = Host::example(Path::new("/nonexistent"));
        let node = |name: &str, has_store, ca: Option<&str>| Installation::Node {
            name: name.to_owned(),
            has_store,
            cas: Vec::from_iter(ca.map(str::to_owned)),
        };

        node("cp1", true, None).ensure_is(Some(&host)).unwrap();
        Installation::Nothing.ensure_is(None).unwrap();
        for (planned, found, expected) in [
            (Installation::Nothing, Some(&host), "become the node cp1"),
            (node("cp1", true, None), None, "been reset"),
            (node("cp2", true, None), Some(&host), "become the node cp1"),
            (node("cp1", false, None), Some(&host), "become a control plane"),
            (node("cp1", true, Some("other")), Some(&host), "another cluster"),
        ] {
            assert!(planned.ensure_is(found).unwrap_err().to_string().contains(expected), "{planned:?}");
        }
    }
}
