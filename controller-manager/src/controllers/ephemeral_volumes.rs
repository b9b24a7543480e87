//! Creates the PersistentVolumeClaims of generic ephemeral volumes. Upstream: `ephemeralController` (`syncHandler`).
//!
//! Reads pods and claims.

use std::sync::Arc;

use client::{Change, Error, Key, Next, Object, WorkQueue};
use k8s_openapi::api::core::v1::{EphemeralVolumeSource, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use crate::context::{Context, EVENT_REFRESH_PERIOD};
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::unknown_fields;

const NAME: &str = "ephemeral-volume-controller";
const COMPONENT: &str = "ephemeral_volume";

/// For each ephemeral volume without a claim of its own: its name, and the claim to create or why that is impossible.
fn plan(
    pod: &Pod,
    find: impl Fn(&Key) -> Option<Arc<PersistentVolumeClaim>>,
) -> Vec<(String, Result<PersistentVolumeClaim, String>)> {
    if pod.is_terminating() {
        return Vec::new();
    }
    let missing = pod.volumes.iter().filter_map(|volume| {
        let source = volume.ephemeral.as_deref()?;
        let key = Key::new(pod.namespace(), format!("{}-{}", pod.name(), volume.name));
        if let Some(claim) = find(&key) {
            let is_own = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
            let pod = pod.key();
            let error = format!("PVC {key} was not created for pod {pod} (pod is not owner)");
            return (!is_own).then(|| (volume.name.clone(), Err(error)));
        }
        let claim = new_claim(pod, key, source.as_bytes()).map_err(|error| error.to_string());
        Some((volume.name.clone(), claim.transpose()?))
    });
    missing.collect()
}

/// The claim for the JSON of an ephemeral volume's source; `None` if that has no template.
fn new_claim(pod: &Pod, key: Key, source: &[u8]) -> Result<Option<PersistentVolumeClaim>, Error> {
    let known: EphemeralVolumeSource = client::decode(source)?;
    let Some(template) = known.volume_claim_template else { return Ok(None) };

    let meta = template.metadata.unwrap_or_default();
    let metadata = ObjectMeta {
        name: Some(key.name),
        namespace: Some(key.namespace),
        labels: meta.labels,
        annotations: meta.annotations,
        owner_references: Some(vec![pod.controller_reference()]),
        ..Default::default()
    };
    let stored: Value = client::decode(source)?;
    let whole_spec = unknown_fields::complete(&template.spec, &stored["volumeClaimTemplate"]["spec"]);

    let mut claim = PersistentVolumeClaim { metadata, spec: Some(template.spec), status: None };
    unknown_fields::attach(&mut claim, "/spec", whole_spec);
    Ok(Some(claim))
}

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<Pod>, queue, _| {
        if change.old.is_none() && change.object().volumes.iter().any(|volume| volume.ephemeral.is_some()) {
            queue.add(change.object().key());
        }
    });
    setup.watch(&queue, move |change: &Change<PersistentVolumeClaim>, queue, caches| {
        // A pod may also wait for the name of another owner's claim.
        let Some(old) = &change.old else { return };
        if change.new.as_ref().is_none_or(|new| new.controller() != old.controller()) {
            caches
                .pods_by_volume_claim
                .get(&old.key().to_string())
                .iter()
                .for_each(|pod| queue.add(pod.key()));
        }
    });

    let ctx = setup.context(COMPONENT);
    setup.workers(NAME, 2, &queue).skip_templates().sync_objects(ctx, sync);
}

async fn sync(ctx: Arc<Context>, pod: Arc<Pod>) -> Result<Next, Error> {
    let mut steps = Steps::default();
    let mut next = Next::Wait;
    for (volume, claim) in plan(&pod, |key| ctx.caches.claims.get(key)) {
        let record =
            |error: &str| ctx.warn(&*pod, "FailedBinding", format!("ephemeral volume {volume}: {error}"));
        let Ok(claim) = claim.inspect_err(|error| record(error)) else {
            next = Next::After(EVENT_REFRESH_PERIOD);
            continue;
        };
        let created = ctx.create(&claim).await;
        steps
            .record(created.inspect_err(|error| record(&format!("create PVC {}: {error}", claim.name()))))?;
    }
    steps.finish().map(|()| next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_gets_a_claim_for_each_volume_of_its_own() {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "1"},
            "spec": {"containers": [], "volumes": [
                {"name": "data", "ephemeral": {"volumeClaimTemplate": template}},
                {"name": "other", "emptyDir": {}},
            ]},
        }))
        .unwrap();
        let mut planned = plan(&pod, |_| None);
        let (volume, claim) = planned.pop().unwrap();
        let claim = Arc::new(claim.unwrap());
        assert!(planned.is_empty() && volume == "data");
        assert_eq!(claim.key(), Key::new("n", "p-data"));
        assert_eq!(claim.metadata.labels, Some([("a".to_owned(), "b".to_owned())].into()));
        assert!(plan(&pod, |_| Some(claim.clone())).is_empty());

        let mut foreign = PersistentVolumeClaim::clone(&claim);
        foreign.metadata.owner_references = None;
        let foreign = Arc::new(foreign);
        let (_, rejected) = plan(&pod, |_| Some(foreign.clone())).pop().unwrap();
        assert_eq!(rejected.unwrap_err(), "PVC n/p-data was not created for pod n/p (pod is not owner)");
    }
}
