//! What a cluster has from the beginning, and what each API server keeps up while it runs.

mod compaction;
mod endpoints;
mod flows;
mod identity;
mod objects;
mod retired_roles;
mod roles;
mod store_check;
mod trust;

pub(crate) use endpoints::withdraw;
pub(crate) use flows::fixed as fixed_flow;

use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use serde_json::Value;
use tracing::{info, warn};

use crate::aggregate;
use crate::auth::Access;
use crate::custom;
use crate::error::Error;
use crate::flow;
use crate::handle;
use crate::registry;
use crate::request::{Request, Verb};
use crate::state::State;

/// The checks that pass once custom kinds and aggregated groups are known.
const EXTENSIONS: [&str; 2] =
    ["poststarthook/crd-informer-synced", "poststarthook/apiservice-registration-controller"];

/// Refuses what is about them until then. "Not found" would have a garbage collector delete what their objects own.
pub(crate) fn check_known(state: &State, access: &Access) -> Result<(), Error> {
    let is_extension = match access.is_resource() {
        true => !state.served.is_builtin(&access.group),
        false => access.path.starts_with("/apis"),
    };
    if is_extension && EXTENSIONS.iter().any(|check| state.health.state_of(check) != Some(Ok(()))) {
        return Err(Error::too_many("the server does not know all API groups yet".to_owned()));
    }
    Ok(())
}

/// Creates what is missing, then reports ready and keeps up what needs keeping.
pub(crate) async fn run(state: Arc<State>) {
    state.drain.spawn_until_drain("store check", store_check::keep(state.clone()));
    let ready = state.health.check("poststarthook/start-system-objects");
    let [kinds_known, groups_known] = EXTENSIONS.map(|name| state.health.check(name));
    while let Err(why) = begin(&state).await {
        warn!(%why, "cannot set up the cluster's first objects; trying again");
        ready.fail(why.to_string());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    retired_roles::start(&state).await;
    endpoints::refresh(&state).await;
    info!("ready");
    ready.pass();
    registry::start(&state);
    let drain = state.drain.clone();
    drain.spawn_until_drain("endpoints", endpoints::keep(state.clone()));
    drain.spawn_until_drain("identity", identity::keep(state.clone()));
    drain.spawn_until_drain("custom kinds", custom::run(state.clone(), kinds_known));
    let own = state.clone();
    drain.spawn_until_drain("issuers", async move {
        own.authenticator.issuers.follow(&own.settings.authentication).await;
    });
    drain.spawn_until_drain("flows", flow::run(state.clone()));
    drain.spawn_until_drain("flow objects", flows::keep(state.clone()));
    drain.spawn_until_drain("aggregation", aggregate::run(state.clone(), groups_known));
    drain.spawn_until_drain("trust", trust::keep(state.clone()));
    drain.spawn_until_drain("compaction", compaction::keep(state.clone()));
}

async fn begin(state: &Arc<State>) -> Result<(), Error> {
    state.caches.fresh().await?;
    objects::create(state).await?;
    flows::create(state).await?;
    roles::reconcile(state).await
}

/// Creates an object unless it exists.
async fn ensure(state: &Arc<State>, resource: &Arc<Resource>, object: &Value) -> Result<(), Error> {
    let metadata = &object["metadata"];
    let namespace = metadata["namespace"].as_str().unwrap_or_default();
    let name = metadata["name"].as_str().unwrap_or_default();
    if state.caches.cache(resource).await?.get(namespace, name).is_some() {
        return Ok(());
    }
    let mut request = Request::own(Verb::Create, resource, namespace, "", object);
    if resource.group == flows::GROUP {
        flows::MANAGER.clone_into(&mut request.options.field_manager);
    }
    match handle::run(state, &request).await {
        Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn builtin(group: &str, version: &str, plural: &str) -> &'static Arc<Resource> {
    api::resource::find(group, version, plural).expect("the resource is built in")
}
