//! Watches the `resource.k8s.io` API, which upstream's API server may have turned off.

use std::sync::Weak;

use api::Gate;
use client::{Cache, Client, DeviceTaintRule, Error, Informer, Target};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use process::Drain;
use tokio::sync::oneshot;
use tracing::warn;

use super::shared::Shared;
use super::start_informer;
use crate::framework::ClusterEvent;
use crate::unserved;

/// Starts the informers. The future ends once they have listed, or the API proves unavailable; they keep trying.
pub(super) fn start(
    client: &Client,
    classes: Informer<DeviceClass>,
    shared: &Weak<Shared>,
    drain: &Drain,
) -> impl Future<Output = ()> + use<> {
    let classes =
        start_informer(classes, shared, drain, |shared, _| shared.requeue(ClusterEvent::DeviceClass));
    let claims = start_informer(Informer::<ResourceClaim>::new(client), shared, drain, Shared::claim_changed);
    let (slices, shared, running) = (Informer::<ResourceSlice>::new(client), shared.clone(), drain.clone());
    let (sender, listed) = oneshot::channel();
    drain.spawn_until_drain("devices", async move {
        // Until all claims are known, every device would look free.
        claims.await;
        start_informer(slices, &shared, &running, Shared::slice_changed).await;
        classes.await;
        let _ = sender.send(());
    });
    let client = client.clone();
    async move {
        tokio::select! {
            _ = listed => {}
            error = unavailable(&client) => warn!(%error, "cannot list devices; pods that need one will wait"),
        }
    }
}

/// Starts the informer of DeviceTaintRules, if the release has them. Nothing waits for its first list: until then,
/// PreBind checks each allocation against the API server's rules.
pub(super) fn start_taint_rules(
    client: &Client,
    shared: &Weak<Shared>,
    drain: &Drain,
) -> Option<Cache<DeviceTaintRule>> {
    Gate::DRADeviceTaintRules.is_enabled().then(|| {
        let informer = Informer::new(client);
        let rules = informer.cache();
        drop(start_informer(informer, shared, drain, Shared::taint_rule_changed));
        rules
    })
}

/// Ends when one of the kinds is not served, or is forbidden: without the API, upstream's role lacks it too.
async fn unavailable(client: &Client) -> Error {
    let targets = [Target::of::<ResourceClaim>(), Target::of::<ResourceSlice>(), Target::of::<DeviceClass>()];
    unserved::probe(client, &targets, |error| error.code() == Some(403) || error.is_not_found_or_unserved())
        .await
}
