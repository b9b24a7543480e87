//! The node's heartbeat: a lease that is renewed every few seconds.

use std::time::Duration;

use client::{Client, Error, Key, Object};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use tracing::warn;

const NAMESPACE: &str = "kube-node-lease";
/// Seconds after which others take the node for dead; it is renewed four times as often.
const DURATION: i32 = 40;
const INTERVAL: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

/// Renews the lease for ever.
pub(crate) async fn keep_lease(client: Client, node: String) {
    let mut known = None;
    loop {
        let pause = match renew(&client, &node, known.take()).await {
            Ok(Some(lease)) => {
                known = Some(lease);
                INTERVAL
            }
            Ok(None) => RETRY,
            Err(error) => {
                warn!(%error, "cannot renew the node's lease");
                RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Answers the lease as it is stored. There is none before there is a node, with which it is to go.
async fn renew(client: &Client, node: &str, known: Option<Lease>) -> Result<Option<Lease>, Error> {
    let leases = client.api::<Lease>();
    let key = Key::new(NAMESPACE, node);
    let current = match known {
        Some(lease) => Some(lease),
        None => leases.get(&key).await?,
    };
    let spec = LeaseSpec {
        holder_identity: Some(node.to_owned()),
        lease_duration_seconds: Some(DURATION),
        renew_time: Some(MicroTime(Timestamp::now())),
        ..LeaseSpec::default()
    };
    if let Some(mut lease) = current {
        lease.spec = Some(spec);
        return leases.update(&lease).await.map(Some);
    }
    let Some(owner) = client.api::<Node>().get(&Key::new("", node)).await? else { return Ok(None) };
    let owner =
        OwnerReference { controller: None, block_owner_deletion: None, ..owner.controller_reference() };
    let metadata = ObjectMeta {
        name: Some(node.to_owned()),
        namespace: Some(NAMESPACE.to_owned()),
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };
    leases.create(&Lease { metadata, spec: Some(spec) }).await.map(Some)
}
