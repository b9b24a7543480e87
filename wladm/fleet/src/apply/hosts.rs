//! All that `wladm apply` reads and changes, so that a test can simulate it.

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::HostSpec;
use wladm_host::orders::staging::Manifest;

use super::remote::Request;
use crate::model::kubeconfig::UserKubeconfig;
use crate::model::observed::{ClusterView, HostState};

/// The hosts of a file, and the user's kubeconfig. Only [`Hosts::inspect`] takes a host that is unreachable.
pub(super) trait Hosts {
    async fn inspect(&self, host: &HostSpec) -> Result<HostState>;

    /// Asks the control plane `host` for the cluster.
    async fn view(&self, host: &HostSpec) -> Result<ClusterView>;

    /// Fails unless the user agrees to the plan.
    async fn confirm(&self) -> Result<()>;

    /// Waits for other commands, and excludes them from `host` and from its cluster. Does nothing a second time.
    async fn lock(&self, host: &HostSpec) -> Result<()>;

    /// Frees all hosts.
    async fn unlock(&self);

    /// Resets `host`, which may then be installed again.
    async fn reset(&self, host: &HostSpec) -> Result<()>;

    /// The binaries that `host` is to run.
    fn release(&self, host: &HostSpec) -> Manifest;

    /// Sends the binaries that `host` lacks.
    async fn stage(&self, host: &HostSpec) -> Result<()>;

    /// Sends a request, and prints the host's progress until it responds.
    async fn send(&self, host: &HostSpec, request: Request) -> Result<Value>;

    /// `None` if the user has asked for no kubeconfig.
    async fn kubeconfig(&self, cluster: &ClusterRecord) -> Option<UserKubeconfig>;

    fn write_kubeconfig(&self, text: &str) -> Result<()>;

    fn remove_kubeconfig(&self) -> Result<()>;

    /// As [`Hosts::send`], with a typed response.
    async fn call<T: DeserializeOwned>(&self, host: &HostSpec, request: Request) -> Result<T> {
        serde_json::from_value(self.send(host, request).await?)
            .context("unexpected response: run the wladm of the release that you apply")
    }

    /// Runs a wladm command on `host`, and returns its output.
    async fn wladm(&self, host: &HostSpec, arguments: &[&str]) -> Result<String> {
        self.call(host, Request::Run(arguments.iter().map(|one| (*one).to_owned()).collect())).await
    }
}
