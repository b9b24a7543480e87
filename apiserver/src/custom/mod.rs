//! CustomResourceDefinitions: what makes a kind out of one.
//!
//! Each server follows all definitions, decides on their names, serves what is established, and clears
//! away the objects of those that are deleted. Several servers come to the same results.

mod cleanup;
mod names;
mod resources;
mod services;

pub(crate) use cleanup::mark_deleted;
pub(crate) use names::set as set_condition;

use std::sync::Arc;
use std::time::Duration;

use process::health::Check;
use serde_json::{Value, json};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::error::Error;
use crate::handle;
use crate::request::{Request, Verb};
use crate::state::State;
use crate::storage::Cache;

/// What could not be done is tried again after this long.
const RETRY: Duration = Duration::from_secs(1);
const GROUP: &str = "apiextensions.k8s.io";

/// Follows the definitions until the server ends.
pub(crate) async fn run(state: Arc<State>, known: Check) {
    let cache = loop {
        match state.caches.of(GROUP, "customresourcedefinitions").await {
            Ok(cache) => break cache,
            Err(why) => {
                warn!(%why, "cannot read the definitions of custom kinds");
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    tokio::join!(follow(&state, &cache, &known), cleanup::run(&state, &cache));
}

async fn follow(state: &Arc<State>, cache: &Cache, known: &Check) {
    let (mut changes, mut served) = (cache.follow(), Vec::new());
    loop {
        changes.borrow_and_update();
        let definitions: Vec<Value> = cache.list("").iter().map(|object| object.value()).collect();
        serve(state, &definitions, &mut served);
        known.pass();
        let result = settle(state, definitions, &mut served).await;
        let published = services::publish(state).await;
        wait(&mut changes, result.and(published)).await;
    }
}

/// Until the definitions change, or it is time for another try.
async fn wait(changes: &mut watch::Receiver<u64>, result: Result<(), Error>) {
    if let Err(why) = result {
        info!(%why, "a custom kind is not settled yet");
        let _ = tokio::time::timeout(RETRY, changes.changed()).await;
    } else {
        changes.changed().await.expect("the caller holds the cache");
    }
}

/// Serves every version of the established definitions; `known` is what they were at the last look.
fn serve(state: &State, definitions: &[Value], known: &mut Vec<Value>) {
    let established: Vec<_> =
        definitions.iter().filter(|definition| names::is_established(definition)).collect();
    // A new spec has a new generation.
    let shape = |definition: &&Value| {
        let metadata = &definition["metadata"];
        let names = &definition["status"]["acceptedNames"];
        json!({"name": metadata["name"], "uid": metadata["uid"], "generation": metadata["generation"],
            "deleted": metadata["deletionTimestamp"], "names": names})
    };
    let shapes: Vec<_> = established.iter().map(shape).collect();
    if shapes != *known {
        state.served.set_custom(established.into_iter().flat_map(resources::of).collect());
        for old in known.iter() {
            let new = shapes.iter().find(|new| new["uid"] == old["uid"]);
            if new.is_none_or(|new| new["generation"] != old["generation"] && new["deleted"].is_null()) {
                state.caches.redefine(old["name"].as_str().unwrap_or_default(), new.is_some());
            }
        }
        *known = shapes;
    }
}

/// Writes what the server decided into the definitions' status.
async fn settle(
    state: &Arc<State>,
    mut definitions: Vec<Value>,
    served: &mut Vec<Value>,
) -> Result<(), Error> {
    for place in 0..definitions.len() {
        if definitions[place]["metadata"]["deletionTimestamp"].is_null()
            && let Some(status) = names::decide(&definitions[place], &definitions, &crate::handle::now())
        {
            definitions[place]["status"] = status;
            // First, because a client that sees `Established` creates objects at once.
            serve(state, &definitions, served);
            update(state, &definitions[place], "status").await?;
            // A cache without this write would take the kind away again.
            state.caches.fresh().await?;
            // Others may ask for the same names: decide on them with this result in mind.
            return Err(Error::Opaque("names were decided".to_owned()));
        }
    }
    Ok(())
}

async fn update(state: &Arc<State>, definition: &Value, subresource: &str) -> Result<(), Error> {
    let resource =
        api::resource::find(GROUP, "v1", "customresourcedefinitions").expect("definitions are built in");
    let name = definition["metadata"]["name"].as_str().unwrap_or_default();
    let mut request = Request::own(Verb::Update, resource, "", name, definition);
    subresource.clone_into(&mut request.subresource);
    match handle::run(state, &request).await {
        // Another server did it, or will.
        Ok(_) | Err(Error::Conflict { .. } | Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
