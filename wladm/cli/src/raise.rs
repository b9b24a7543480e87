//! Raises the Kubernetes release that a cluster serves. See docs/operate/kubernetes-version.md.

use anyhow::{Context, Result};
use api::Release;
use wladm_data::backups;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::served_release::Raise;
use wladm_host::config::kubernetes_version::KubernetesVersion;
use wladm_host::node::host::Host;
use wladm_host::progress::Progress;

/// Takes a backup, and stores `release` in the cluster's record and in `host`.
///
/// This precedes the restart of any service. An API server writes objects of its release as soon as it runs, so the
/// cluster must be closed to earlier releases even if that restart fails or is interrupted.
pub(crate) async fn commit(host: &mut Host, release: Release, progress: &mut Progress) -> Result<()> {
    let mut backup = None;
    if host.binaries.has_windlass_store() {
        let saved = progress.step("Taking a backup", backups::save::create(host, "raise")).await;
        let path = saved.context("kubernetesVersion was not raised")?;
        backup = Some(format!("{} on {}", path.canonicalize().unwrap_or(path).display(), host.machine.name));
    }

    let raise = Raise { from: KubernetesVersion(host.cluster.config.release()), backup };
    let change = |cluster: &mut ClusterRecord| {
        cluster.config.set_release(release);
        cluster.raise = Some(raise.clone());
        Ok(())
    };
    host.cluster = ClusterRecord::update(&host.connect().await?, change).await?;
    host.save_cluster()?;

    progress.note(&format!("The cluster's Kubernetes version is now {release}. {}", host.cluster.way_back()));
    Ok(())
}
