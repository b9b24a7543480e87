//! Federation: a hub places the templates in some of its namespaces in member clusters, and moves their replicas
//! when a member is lost. See `docs/federation/federation.md`. Kubernetes has no counterpart; the closest are KubeFed and
//! Karmada.
//!
//! - `placer`: decides where each template belongs, and syncs its copies
//! - `services`: ServiceExports and ServiceImports
//! - `replicas`, `policy`, `template`: division of replicas, selection, overrides
//! - `member`: health, capacity and token renewal

mod events;
mod kinds;
mod member;
mod names;
mod placer;
mod policy;
mod replicas;
mod resources;
mod services;
mod store;
mod template;

use client::{Client, Delta, ListOptions, Recorder, Target, View};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use process::Drain;
use tokio::sync::Notify;

pub use kinds::{KINDS, Kind};
pub use member::Connect;
pub use names::{HUB_LABEL, TEMPLATES_LABEL, holds_templates};
pub use placer::{Locations, Locator};

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

/// Runs the federation controller until the drain begins. It costs one watch until the CRD of members exists.
///
/// `hub` makes the live reads and the writes on the hub. `shared` may list and watch everything there; if it is a
/// leader's client, members too are written only while the lease is held. `locator` looks up its placements.
pub fn start(hub: Client, shared: Client, connect: Connect, locator: Locator, drain: &Drain) {
    let running = drain.clone();
    drain.spawn_until_drain("federation", async move {
        wait_for_crd(&shared).await;
        let fleet = member::start(&hub, &shared, connect, &running).await;
        let recorder = Recorder::new(&shared, "federation-controller", "", &running);
        services::start(&fleet, recorder.clone(), &running);
        placer::start(hub, shared, fleet, recorder, locator, &running).await;
    });
}

async fn wait_for_crd(shared: &Client) {
    let fields = "metadata.name=members.federation.windlass.dev".to_owned();
    let (target, options) =
        (Target::of::<CustomResourceDefinition>(), ListOptions { fields, ..Default::default() });
    let found = Notify::new();
    let on_event = |delta| {
        if matches!(delta, Delta::Listed(_) | Delta::Changed(_)) {
            found.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = found.notified() => {}
        () = client::list_and_watch_paged(shared, &target, &options, View::Metadata, on_event) => {}
    }
}
