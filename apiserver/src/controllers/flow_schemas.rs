//! Applies FlowSchemas and PriorityLevelConfigurations, and keeps the `Dangling` condition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::json::JsonExt;
use k8s_openapi::api::flowcontrol::v1::FlowSchema;
use serde_json::json;
use tokio::time::Instant;
use tracing::warn;

use super::retries::{self, Retries, reference};
use super::{Loopback, builtin};
use crate::clock;
use crate::error::Error;
use crate::flowcontrol::bootstrap::{self, GROUP};
use crate::flowcontrol::{FlowController, LevelUids, configure};
use crate::request::{Request, Verb};
use crate::storage::Cache;

/// The field manager of the conditions.
const MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_WRITES_PER_WINDOW: u8 = 6;
const WRITE_WINDOW: Duration = Duration::from_secs(60);

/// Limits the writes to each FlowSchema, so that servers that disagree on its condition do not flood the store.
#[derive(Default)]
struct WriteLimit(BTreeMap<String, Window>);

struct Window {
    end: Instant,
    writes: u8,
}

impl WriteLimit {
    fn try_write(&mut self, uid: &str, now: Instant) -> bool {
        let window = self.0.entry(uid.to_owned()).or_insert(Window { end: now + WRITE_WINDOW, writes: 0 });
        window.writes = window.writes.saturating_add(1);
        window.writes <= MAX_WRITES_PER_WINDOW
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, window| window.end > now);
    }

    /// When the first delayed write is due.
    fn next(&self) -> Option<Instant> {
        self.0.values().filter(|window| window.writes > MAX_WRITES_PER_WINDOW).map(|window| window.end).min()
    }
}

/// Keeps the configuration up to date until shutdown.
pub(super) async fn run(client: Loopback, flows: Arc<FlowController>) {
    let schemas = &client.cache(GROUP, "flowschemas", RETRY_INTERVAL).await;
    let levels = client.cache(GROUP, "prioritylevelconfigurations", RETRY_INTERVAL).await;
    let (mut schema_changes, mut level_changes) = (schemas.subscribe(), levels.subscribe());
    let mut retries = Retries::default();
    let mut limit = WriteLimit::default();
    loop {
        schema_changes.borrow_and_update();
        level_changes.borrow_and_update();
        let known = configure(&flows, &schemas.list(""), &levels.list(""));
        let change = async {
            tokio::select! {
                _ = schema_changes.changed() => {}
                _ = level_changes.changed() => {}
            }
        };
        write_conditions(&client, schemas, &known, &mut retries, &mut limit).await;
        retries::wait(&[retries.next(), limit.next()], change).await;
    }
}

/// Sets each FlowSchema's `Dangling` condition.
async fn write_conditions(
    client: &Loopback,
    cache: &Cache,
    levels: &LevelUids,
    retries: &mut Retries,
    limit: &mut WriteLimit,
) {
    limit.expire(Instant::now());
    for object in cache.list("") {
        let outdated = object.typed::<FlowSchema>().and_then(|schema| new_condition(&schema, levels));
        let Some((status, reason, message)) = outdated else { continue };
        let schema = object.value();
        if !limit.try_write(schema["metadata"]["uid"].str(), Instant::now()) {
            continue;
        }

        let condition = json!({"type": "Dangling", "status": status, "lastTransitionTime": clock::now(),
            "reason": reason, "message": message});
        let config = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "FlowSchema",
            "metadata": {"name": &*object.name}, "status": {"conditions": [condition]}});
        let mut request = Request::loopback(Verb::Patch, &cache.resource, "", &object.name, &config);
        "status".clone_into(&mut request.subresource);
        "application/apply-patch+yaml".clone_into(&mut request.content_type);
        MANAGER.clone_into(&mut request.options.field_manager);
        request.options.force = Some(true);
        retries.run(client, &reference(&cache.resource, &schema), client.try_send(&request)).await;
    }
}

/// The status, reason and message of a FlowSchema's `Dangling` condition, unless it has them already.
fn new_condition(schema: &FlowSchema, levels: &LevelUids) -> Option<(&'static str, &'static str, String)> {
    let level = schema.spec.as_ref().map_or("", |spec| spec.priority_level_configuration.name.as_str());
    let (status, reason, ending) = match levels.contains_key(level) {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {ending}");

    let mut conditions = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let known = conditions.find(|condition| condition.type_.as_deref() == Some("Dangling"));
    let known = known.map(|known| [&known.status, &known.reason, &known.message].map(Option::as_deref));
    (known != Some([status, reason, message.as_str()].map(Some))).then_some((status, reason, message))
}

/// How often deleted default objects are recreated.
const ENSURE_INTERVAL: Duration = Duration::from_secs(60);

/// Recreates missing default objects until shutdown.
pub(super) async fn ensure_defaults(client: Loopback) {
    loop {
        tokio::time::sleep(ENSURE_INTERVAL).await;
        if let Err(why) = create(&client).await {
            warn!(error = %why, "cannot create the default PriorityLevelConfigurations and FlowSchemas");
        }
    }
}

/// Creates the missing default FlowSchemas and priority levels.
pub(super) async fn create(client: &Loopback) -> Result<(), Error> {
    for (plural, name, spec) in bootstrap::objects() {
        let object = json!({"metadata": {"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}},
            "spec": spec});
        client.ensure(builtin(GROUP, "v1", plural), &object).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contested_schema_is_written_six_times_a_minute() {
        let now = Instant::now();
        let mut limit = WriteLimit::default();
        assert_eq!((0..300).filter(|_| limit.try_write("a", now)).count(), 6);
        assert!(limit.try_write("b", now));
        assert_eq!(limit.next(), Some(now + WRITE_WINDOW));

        limit.expire(now + WRITE_WINDOW);
        assert!(limit.try_write("a", now + WRITE_WINDOW));
    }

    #[test]
    fn the_condition_is_written_only_when_it_differs() {
        let message =
            r#"This FlowSchema references the PriorityLevelConfiguration object named "l" and it exists"#;
        let schema = json!({"metadata": {}, "spec": {"priorityLevelConfiguration": {"name": "l"}}, "status": {
            "conditions": [{"type": "Dangling", "status": "False", "reason": "Found", "message": message}]}});
        let schema: FlowSchema = serde_json::from_value(schema).unwrap();

        assert_eq!(new_condition(&schema, &LevelUids::from([("l".into(), "u".into())])), None);
        assert_eq!(new_condition(&schema, &LevelUids::new()).unwrap().1, "NotFound");
    }
}
