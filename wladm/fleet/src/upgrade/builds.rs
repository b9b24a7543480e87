//! An annotation of the Lease `windlass-upgrade` that says which release each control plane runs. Workers only read it,
//! so none can mislead another host.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use client::Key;
use k8s_openapi::api::coordination::v1::Lease;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::config::Component;
use wladm_host::node::host::Host;
use wladm_host::node::{Binaries, release};
use wladm_host::operation::{self, LEASE};
use wladm_host::{command, text};

const BUILDS: &str = "windlass.io/control-plane-builds";

/// Identifies a build of the API server; two may have one version number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Build {
    version: Vec<u64>,
    platform: String,
    sha256: String,
}

/// On a control plane, applies wladm's manifests and records which release `host` runs now.
pub(super) async fn publish(host: &Host) -> Result<()> {
    if !host.machine.control_plane {
        return Ok(());
    }

    let name = &host.machine.name;
    let client = host.connect().await?;
    host.apply_manifests(&client).await?;
    let build = Build::of(&host.binaries, &command::run(&host.wladm.to_string_lossy(), &["--version"])?)?;

    let leases = client.api::<Lease>();
    let failed = || format!("cannot use the Lease {NAMESPACE}/{LEASE}");
    loop {
        let present = leases.get(&Key::new(NAMESPACE, LEASE)).await.with_context(failed)?;
        let mut lease = present.clone().unwrap_or(Lease { metadata: record::named(LEASE), spec: None });
        let mut builds = builds(&lease);
        builds.insert(name.clone(), build.clone());
        lease
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(BUILDS.to_owned(), serde_json::to_string(&builds)?);

        let written = match present {
            Some(before) if before == lease => return Ok(()),
            Some(_) => leases.update(&lease).await,
            None => leases.create(&lease).await,
        };
        match written {
            Err(error) if error.is_conflict() || error.is_already_exists() => {}
            written => return written.map(drop).with_context(failed),
        }
    }
}

/// Fails if a control plane has not been upgraded to the release of `binaries`, or to a later one.
pub(super) async fn ensure_control_planes_run(host: &Host, binaries: &Binaries) -> Result<()> {
    let lease = operation::connect(host).await?.api::<Lease>().get(&Key::new(NAMESPACE, LEASE)).await?;
    let builds = builds(&lease.unwrap_or_default());
    let own = Build::of(binaries, env!("CARGO_PKG_VERSION"))?;

    let names = host.cluster.control_planes.iter().map(|machine| &machine.name);
    let behind: Vec<_> =
        names.filter(|name| !builds.get(*name).is_some_and(|build| build.serves(&own))).collect();
    ensure!(
        behind.is_empty(),
        "control planes go first: run `wladm upgrade` with these binaries on {}",
        text::comma_separated(behind)
    );
    Ok(())
}

/// Reads the control planes' builds. A damaged annotation counts as empty; each `wladm upgrade` writes its entry again.
fn builds(lease: &Lease) -> BTreeMap<String, Build> {
    let json = lease.metadata.annotations.as_ref().and_then(|all| all.get(BUILDS));
    json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

impl Build {
    /// Identifies the build of `binaries`. `version` ends with the release's version number.
    fn of(binaries: &Binaries, version: &str) -> Result<Self> {
        Ok(Self {
            version: release::version(version),
            platform: process::PLATFORM.to_owned(),
            sha256: release::digest(&binaries.binary(Component::Apiserver))?,
        })
    }

    /// Whether a control plane of this build may have a worker of that one.
    fn serves(&self, worker: &Self) -> bool {
        match self.version.cmp(&worker.version) {
            Ordering::Equal => self.platform != worker.platform || self.sha256 == worker.sha256,
            order => order == Ordering::Greater,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_never_ahead_of_a_control_plane() {
        let build = |minor, platform: &str, sha256: &str| Build {
            version: vec![1, minor, 0],
            platform: platform.to_owned(),
            sha256: sha256.to_owned(),
        };
        let control_plane = build(9, "amd64", "a");
        for (worker, is_served) in [
            (build(9, "amd64", "a"), true),
            (build(9, "amd64", "b"), false),
            (build(9, "arm64", "b"), true),
            (build(8, "amd64", "b"), true),
            (build(10, "arm64", "b"), false),
        ] {
            assert_eq!(control_plane.serves(&worker), is_served, "{worker:?}");
        }
    }
}
