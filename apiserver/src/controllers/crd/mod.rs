//! The CRD controllers of upstream's apiextensions-apiserver.
//!
//! Each API server watches all CRDs, accepts their names, serves the established ones, and finalizes deleted ones.
//! Several servers reach the same results.

mod autoregister;
mod catalog;
mod finalizer;
mod names;
mod resources;
mod stored_versions;

use std::time::Duration;

use api::json::JsonExt;
use process::health::Check;
use serde_json::Value;
use tokio::time::Instant;
use tracing::info;

use self::autoregister::Registration;
use self::catalog::{Catalog, Outdated};
use super::Loopback;
use super::retries::{self, Retries, reference};
use crate::clock;
use crate::error::Error;
use crate::metrics;
use crate::request::{Request, Verb};
use crate::storage::{Cache, ChangedKeys, Object};

/// The interval between passes while work is pending.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const GROUP: &str = "apiextensions.k8s.io";

/// Runs the CRD controllers until shutdown.
pub(super) async fn run(client: Loopback, known: Check) {
    let cache = client.cache(GROUP, "customresourcedefinitions", RETRY_INTERVAL).await;
    tokio::join!(
        watch(&client, &cache, &known),
        finalizer::run(&client, &cache),
        stored_versions::run(&client, &cache)
    );
}

async fn watch(client: &Loopback, cache: &Cache, known: &Check) {
    let api_services = client.cache(autoregister::GROUP, "apiservices", RETRY_INTERVAL).await;
    let mut registration = Registration::new(&api_services);
    let mut changes = ChangedKeys::new(cache);
    let mut catalog = Catalog::replacing(client.scheme.served_custom());
    let mut retries = Retries::default();
    loop {
        // First, so that the CRD of each APIService that another server has created is observed too.
        registration.observe();
        let changed = changes.take(catalog.names()).into_iter();
        catalog.observe(changed.map(|name| (name.clone(), cache.get("", &name))));
        serve(client, &mut catalog, &mut registration);
        known.pass();

        let result = sync_status(client, cache, &mut catalog, &mut registration, &mut retries).await;
        registration.publish(client, cache, &mut retries).await;
        let resync = result.inspect_err(|error| info!(%error, "CRDs are not in sync yet")).unwrap_or(true);
        retries::wait(&[retries.next(), resync.then(|| Instant::now() + RETRY_INTERVAL)], changes.changed())
            .await;
    }
}

/// Passes the catalog's changes on to the scheme, the APIServices, the watch caches and the metrics.
fn serve(client: &Loopback, catalog: &mut Catalog, registration: &mut Registration<'_>) {
    let changes = catalog.take_changes();
    if !changes.added.is_empty() || !changes.retired.is_empty() {
        client.scheme.change_custom(&changes.added, &changes.retired);
    }
    changes.added.iter().chain(&changes.retired).for_each(|custom| registration.enqueue(&custom.resource));

    let caches = client.caches.main();
    changes.redefined.iter().for_each(|name| caches.crd_changed(name, true));
    changes.removed.iter().for_each(|name| caches.crd_changed(name, false));

    if !changes.removed.is_empty() {
        // Of all removed CRDs: a request that was under way may have brought back those of an earlier one.
        caches.retain_crds(|name| catalog.contains(name));
        metrics::retain_resources(&|group, version, plural| {
            client.scheme.find(group, version, plural).is_some()
        });
    }
}

/// Writes accepted names and conditions to the CRDs' status. Stops after the first write and returns true, to start over.
async fn sync_status(
    client: &Loopback,
    cache: &Cache,
    catalog: &mut Catalog,
    registration: &mut Registration<'_>,
    retries: &mut Retries,
) -> Result<bool, Error> {
    let mut previous = Box::<str>::default();
    while let Some(Outdated { stored, summary, status }) = catalog.next_outdated(&previous, &clock::now()) {
        previous.clone_from(&stored.name);
        let work = async {
            let mut crd = stored.value();
            crd["status"] = status;

            // First, because a client that sees `Established` creates objects at once.
            catalog.serve_ahead(&crd);
            serve(client, catalog, registration);
            update(client, &crd, "status").await
        };

        if retries.run(client, &reference(&cache.resource, &summary), work).await.is_some() {
            // A cache without this write would take the kind away again.
            client.caches.fresh(&cache.resource).await?;
            // Others may ask for the same names: decide on them with this result in mind.
            return Ok(true);
        }
    }
    Ok(false)
}

/// The metadata of a CRD, which is far smaller than its schemas.
fn metadata(crd: &Object) -> Value {
    serde_json::from_slice(&crd.metadata()).unwrap_or_default()
}

async fn update(client: &Loopback, crd: &Value, subresource: &str) -> Result<(), Error> {
    let resource = api::resource::find(GROUP, "v1", "customresourcedefinitions").expect("CRDs are built in");
    let name = crd["metadata"]["name"].str();
    let mut request = Request::loopback(Verb::Update, resource, "", name, crd);
    subresource.clone_into(&mut request.subresource);
    client.try_send(&request).await
}
