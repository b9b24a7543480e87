//! The kubeconfig that the user holds: whether it works from the workstation, and whether wladm may replace it.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use client::kubeconfig::Kubeconfig;
use client::{Client, Protocol};
use jiff::{SignedDuration, Timestamp};
use wladm_host::cluster::connect;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::ClusterFile;
use wladm_host::pki::PemPair;
use wladm_host::pki::certificate::Certificate;

use super::certificates::pins;
use super::difference::APPLY;
use super::observed::Observed;
use super::{Difference, Repair};

/// The user of the kubeconfig that `wladm apply` writes.
pub(crate) const USER: &str = "kubernetes-admin";
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(60 * 24);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const REPLACE: &str = "move the file away, and run `wladm apply`";

#[derive(Debug)]
pub enum UserKubeconfig {
    Missing,
    /// Unreadable, or with none of the cluster's CAs, as after a rotation.
    Foreign,
    /// With none of the cluster's CAs, and with this server, which is none of its addresses.
    OtherCluster(String),
    Present {
        server: String,
        /// Whether it has nothing but what `wladm apply` writes, so that replacing it loses nothing.
        is_generated: bool,
        /// Whether it expires soon, or lacks one of the cluster's CAs.
        is_outdated: bool,
        /// Why a request with it failed.
        error: Option<String>,
    },
}

impl UserKubeconfig {
    /// Reads the file, and tries it if it is for `cluster`.
    pub(crate) async fn observe(path: &Path, cluster: &ClusterRecord) -> Self {
        let has_content = path.metadata().is_ok_and(|found| !found.is_file() || found.len() > 0);
        if has_content { Self::read(path, cluster).await.unwrap_or(Self::Foreign) } else { Self::Missing }
    }

    async fn read(path: &Path, cluster: &ClusterRecord) -> Result<Self> {
        let config = client::Config { protocol: Protocol::Rest, ..Kubeconfig::read(path)?.config(None)? };
        let trusted = pins(&config.ca);
        let cas = pins(cluster.ca.as_bytes());
        if !cas.iter().any(|ca| trusted.contains(ca)) {
            return Ok(if is_address_of(&config.server, cluster) {
                Self::Foreign
            } else {
                Self::OtherCluster(config.server)
            });
        }
        let (certificate, key) = config.credentials.certificate.clone().unwrap_or_default();
        let identity = PemPair { public: String::from_utf8(certificate)?, private: String::from_utf8(key)? };
        let signers = Certificate::parse_all(&cluster.ca)?;
        let is_due = Certificate::parse_all(&identity.public).is_ok_and(|chain| {
            chain[0].not_after < Timestamp::now() + RENEW_BEFORE || !chain[0].is_issued_by(&signers[0])
        });
        let generated = wladm_host::kubeconfig::text(
            &cluster.config.name,
            &config.server,
            str::from_utf8(&config.ca)?,
            USER,
            &identity,
        );
        let probed = connect::probe(&Client::new(&config)?, PROBE_TIMEOUT).await;
        Ok(Self::Present {
            server: config.server,
            is_generated: wladm_host::files::read(path)? == generated,
            is_outdated: is_due || !cas.iter().all(|ca| trusted.contains(ca)),
            error: probed.err().map(|error| format!("{error:#}")),
        })
    }
}

pub(super) fn difference(file: Option<&ClusterFile>, observed: &Observed) -> Option<Difference> {
    let Some(view) = &observed.cluster else { return before_creation(file?, observed) };
    let mut record = view.record.clone();
    // The certificate has an implied address even where the record lacks it.
    if let Some(address) =
        file.and_then(|file| file.host(&view.observer)?.implied_public_address(&record.config))
    {
        record.config.public_addresses.entry(view.observer.clone()).or_insert(address);
    }
    let wanted = record.server_for_users(record.control_planes.iter().find(|one| one.name == view.observer)?);
    let rewrite = |cause: &str, server: &str| {
        Some(
            Difference::drift("KubeconfigOutdated", format!("the kubeconfig {cause}"), APPLY)
                .with(Repair::Kubeconfig(server.to_owned())),
        )
    };
    match observed.kubeconfig.as_ref()? {
        UserKubeconfig::Missing => rewrite("is missing", &wanted),
        UserKubeconfig::Foreign => {
            let cause = "the kubeconfig is unreadable or has no CA of this cluster, and was not overwritten";
            Some(Difference::drift("KubeconfigForeign", cause, REPLACE))
        }
        // The hosts may as well be what is wrong, such as those of production under the names of staging.
        UserKubeconfig::OtherCluster(server) => Some(
            Difference::fault(
                "KubeconfigOfOtherCluster",
                format!("the kubeconfig is for another cluster, at {server}, than these hosts, at {wanted}"),
                format!("correct --kubeconfig or the hosts' `ssh`. If the kubeconfig is obsolete, {REPLACE}"),
            )
            .with(Repair::Reject),
        ),
        _ if view.error.is_some() => None,
        UserKubeconfig::Present { server, is_generated: true, error: Some(_), .. }
            if *server != wanted && !is_users_choice(server, &view.record) =>
        {
            rewrite(&format!("does not work at {server}"), &wanted)
        }
        UserKubeconfig::Present { server, is_generated: true, is_outdated: true, .. } => {
            rewrite("is due for renewal", server)
        }
        UserKubeconfig::Present { server, error: Some(error), .. } => Some(Difference::fault(
            "KubeconfigFails",
            format!("the kubeconfig does not work at {server}: {error}"),
            format!("open that port to this machine. If the certificate is expired or revoked, {REPLACE}"),
        )),
        UserKubeconfig::Present { is_outdated, .. } => is_outdated.then(|| {
            Difference::drift(
                "KubeconfigOutdated",
                "the kubeconfig is due for renewal, but was edited",
                REPLACE,
            )
        }),
    }
}

/// A kubeconfig shows that a cluster exists, although the hosts look as if they were to get their first.
fn before_creation(file: &ClusterFile, observed: &Observed) -> Option<Difference> {
    let founder = &super::spec::leader(file, observed)?.name;
    if matches!(observed.kubeconfig.as_ref()?, UserKubeconfig::Missing) {
        return None;
    }

    let cause = "the file of --kubeconfig exists, so a cluster may exist already, but no inspected host is part of one";
    let remedy = format!(
        "if it runs, list one of its control planes as present. If all of them are gone, run `wladm restore ARCHIVE` on \
         {founder}. For a new and empty cluster, give --kubeconfig another file"
    );
    Some(Difference::fault("ClusterMayExist", cause, remedy).with(Repair::Reject))
}

fn is_address_of(server: &str, cluster: &ClusterRecord) -> bool {
    let host = host_of(server);
    let private = cluster.control_planes.iter().map(|machine| &machine.address);
    cluster.shared_api_names().contains(&host)
        || private.chain(cluster.config.public_addresses.values()).any(|address| address.to_string() == host)
}

fn host_of(server: &str) -> String {
    let url = server.parse::<http::Uri>().unwrap_or_default();
    url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

/// Whether `server` is a load balancer or a tunnel, and not one control plane.
fn is_users_choice(server: &str, cluster: &ClusterRecord) -> bool {
    let host = host_of(server);
    let Ok(address) = host.parse::<std::net::IpAddr>() else { return true };
    cluster.shared_api_names().contains(&host)
        && cluster.config.public_addresses.values().all(|one| *one != address)
}
