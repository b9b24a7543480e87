//! Finds or builds the ReplicaSet of a Deployment's template, and keeps the revision annotations that `kubectl
//! rollout history` reads. Upstream: `getNewReplicaSet`.

use std::sync::Arc;

use client::Object;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use super::limits::Limits;
use crate::{annotations, template_hash, unknown_fields};

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Annotations that belong to one object and are not passed from deployment to ReplicaSet.
const NOT_COPIED: [&str; 6] = [
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "kubectl.kubernetes.io/last-applied-configuration",
    "deprecated.deployment.rollback.to",
];
const HASH_LABEL: &str = "pod-template-hash";
/// The maximum length of the revision history annotation.
const MAX_HISTORY_LENGTH: usize = 2_000;
/// The maximum length of an object's name.
const MAX_NAME_LENGTH: usize = 253;

/// A pod template without the hash label.
#[derive(PartialEq)]
struct Template {
    known: PodTemplateSpec,
    /// The pod spec with its unknown fields, if it has any.
    whole_spec: Option<Value>,
}

impl Template {
    fn new(owner: &impl Object, mut known: PodTemplateSpec) -> Self {
        known.metadata.get_or_insert_default().labels.get_or_insert_default().remove(HASH_LABEL);
        Self { whole_spec: unknown_fields::whole_pod_spec(owner, &known), known }
    }

    fn of_deployment(deployment: &Deployment) -> Self {
        Self::new(deployment, deployment.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default())
    }

    fn of_set(set: &ReplicaSet) -> Option<Self> {
        Some(Self::new(set, set.spec.as_ref()?.template.clone()?))
    }

    fn is_in(&self, set: &ReplicaSet) -> bool {
        Self::of_set(set).as_ref() == Some(self)
    }

    /// Whether the set was created from this template, which has `hash`. An API server keeps a field in a stored
    /// Deployment even if it does not know it or has its gate off, but drops it from a new ReplicaSet. Another attempt
    /// would fare the same.
    fn is_source_of(&self, set: &ReplicaSet, hash: &str) -> bool {
        let known = |template: &Self| unknown_fields::to_value(&template.known).ok();
        set.metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(HASH_LABEL))
            .is_some_and(|label| label == hash)
            && Self::of_set(set)
                .and_then(|kept| known(&kept).zip(known(self)))
                .is_some_and(|(kept, sent)| is_remainder(&kept, &sent))
    }
}

/// Whether `kept` is `sent` without some fields and items.
fn is_remainder(kept: &Value, sent: &Value) -> bool {
    match (kept, sent) {
        (Value::Object(kept), Value::Object(sent)) => kept.iter().all(|(name, kept)| {
            // A volume that has lost its source gets this one by default.
            sent.get(name).map_or(name == "emptyDir", |sent| is_remainder(kept, sent))
        }),
        (Value::Array(kept), Value::Array(sent)) => {
            let mut sent = sent.iter();
            kept.iter().all(|kept| sent.any(|sent| is_remainder(kept, sent)))
        }
        _ => kept == sent,
    }
}

/// The hash that a new ReplicaSet of the Deployment gets.
fn hash_of(deployment: &Deployment) -> String {
    let empty = PodTemplateSpec::default();
    let template = deployment.spec.as_ref().map_or(&empty, |spec| &spec.template);
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count);
    template_hash::hash(template, unknown_fields::whole_pod_spec(deployment, template).as_ref(), collisions)
}

/// The index of the oldest ReplicaSet with the Deployment's template, or else of one that was created from it. `sets`
/// are sorted by creation time. Upstream: `FindNewReplicaSet`.
pub(super) fn find(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Option<usize> {
    let desired = Template::of_deployment(deployment);
    sets.iter().position(|set| desired.is_in(set)).or_else(|| {
        let hash = hash_of(deployment);
        sets.iter().position(|set| desired.is_source_of(set, &hash))
    })
}

/// Whether an existing ReplicaSet belongs to the Deployment and has its template, so that its name is no collision.
pub(super) fn is_same_revision(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let is_owner = set.controller().is_some_and(|owner| owner.uid == deployment.uid());
    let desired = Template::of_deployment(deployment);
    is_owner && (desired.is_in(set) || desired.is_source_of(set, &hash_of(deployment)))
}

/// The number in an object's revision annotation; 0 without one.
pub(super) fn number<K: Object>(object: &K) -> i64 {
    annotations::get(object, REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Sets an annotation. Returns true if it changed.
pub(super) fn annotate<K: Object>(object: &mut K, name: &str, value: &str) -> bool {
    let annotations = object.metadata_mut().annotations.get_or_insert_default();
    annotations.insert(name.to_owned(), value.to_owned()).as_deref() != Some(value)
}

/// A ReplicaSet for the Deployment's template, with no replicas yet.
pub(super) fn new_set(deployment: &Deployment, revision: i64) -> ReplicaSet {
    let spec = deployment.spec.clone().unwrap_or_default();
    let hash = hash_of(deployment);
    let mut template = spec.template;
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.clone());
    let labels = labels.clone();
    let mut selector = spec.selector;
    selector.match_labels.get_or_insert_default().insert(HASH_LABEL.to_owned(), hash.clone());
    let mut name = deployment.name().to_owned();
    name.truncate(MAX_NAME_LENGTH - 1 - hash.len());
    let mut set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{name}-{hash}")),
            namespace: deployment.metadata.namespace.clone(),
            labels: Some(labels),
            owner_references: Some(vec![deployment.controller_reference()]),
            ..Default::default()
        },
        spec: Some(ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        }),
        status: None,
    };
    unknown_fields::inherit(&mut set, "/spec/template", deployment, "/spec/template");
    sync_revision(deployment, &mut set, revision);
    set_replica_annotations(&mut set, Limits::of(deployment));
    set
}

/// Gives the current ReplicaSet the newest revision and the Deployment's annotations. Returns true if it changed.
/// Upstream: `SetNewReplicaSetAnnotations`.
pub(super) fn sync_revision(deployment: &Deployment, set: &mut ReplicaSet, revision: i64) -> bool {
    let mut changed = false;
    for (name, value) in deployment.metadata.annotations.iter().flatten() {
        if !NOT_COPIED.contains(&name.as_str()) {
            changed |= annotate(set, name, value);
        }
    }
    let before = number(set);
    if before < revision {
        if let Some(old) = annotations::get(set, REVISION).map(str::to_owned) {
            let history = annotations::get(set, REVISION_HISTORY).unwrap_or_default();
            if let Some(history) = with_revision(history, &old) {
                annotate(set, REVISION_HISTORY, &history);
            }
        }
        changed |= annotate(set, REVISION, &revision.to_string());
    }
    changed
}

/// Appends a revision to the history annotation, dropping the oldest entries beyond its maximum length.
fn with_revision(history: &str, revision: &str) -> Option<String> {
    let newest_first = std::iter::once(revision).chain(history.rsplit(',').filter(|one| !one.is_empty()));
    let mut length = 0;
    let fits = |one: &&str| {
        length += one.len() + 1;
        length <= MAX_HISTORY_LENGTH + 1
    };
    let mut revisions: Vec<_> = newest_first.take_while(fits).collect();
    revisions.reverse();
    (!revisions.is_empty()).then(|| revisions.join(","))
}

/// Records the Deployment's desired and maximum replicas on a ReplicaSet. Returns true if they changed.
pub(super) fn set_replica_annotations(set: &mut ReplicaSet, limits: Limits) -> bool {
    let desired = annotate(set, DESIRED_REPLICAS, &limits.replicas.to_string());
    let max_total = annotate(set, MAX_REPLICAS, &limits.max_total().to_string());
    desired || max_total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{read, with};
    use serde_json::json;

    #[test]
    fn a_rolled_back_set_keeps_its_revision_history() {
        let deployment = Deployment::default();
        let mut set = ReplicaSet::default();
        for revision in [1, 3, 5] {
            assert!(sync_revision(&deployment, &mut set, revision));
        }
        assert!(!sync_revision(&deployment, &mut set, 4));
        assert_eq!(
            (annotations::get(&set, REVISION), annotations::get(&set, REVISION_HISTORY)),
            (Some("5"), Some("1,3"))
        );
    }

    #[test]
    fn a_set_selects_its_hash_and_is_found_by_its_template() {
        let deployments = ["1", "2"].map(|version| {
            let spec = json!({"template": {"metadata": {"labels": {"version": version}}}});
            serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": spec})).unwrap()
        });
        let sets = deployments.each_ref().map(|deployment| std::sync::Arc::new(new_set(deployment, 1)));
        assert_eq!(deployments.map(|deployment| find(&deployment, &sets)), [Some(0), Some(1)]);
        let hash = sets[0].name().strip_prefix("web-").unwrap();
        assert_eq!(json!(sets[0].spec)["selector"]["matchLabels"][HASH_LABEL], hash);
    }

    fn deployment(pod_spec: &Value) -> Deployment {
        read(&json!({"metadata": {"name": "web", "uid": "web"}, "spec": {"template": {"spec": pod_spec}}}))
    }

    /// The Deployment's new ReplicaSet, as the API server gets it.
    fn sent_set(deployment: &Deployment) -> Value {
        serde_json::from_slice(&unknown_fields::encode(&new_set(deployment, 1)).unwrap()).unwrap()
    }

    #[test]
    fn a_change_of_only_an_unknown_field_needs_another_set() {
        let deployments = [json!(null), json!(1), json!(2)].map(|later| deployment(&json!({"later": later})));
        let sets =
            deployments.each_ref().map(|deployment| Arc::new(read::<ReplicaSet>(&sent_set(deployment))));

        for (index, deployment) in deployments.iter().enumerate() {
            assert_eq!(find(deployment, &sets[..index]), None);
            assert_eq!(find(deployment, &sets), Some(index));
        }
        assert!(sets[0].name() != sets[1].name() && sets[1].name() != sets[2].name());
    }

    #[test]
    fn a_set_from_which_the_server_dropped_a_field_is_no_collision() {
        let volumes = |source: &str| json!({"volumes": [{"name": "v", source: {}}]});
        for (sent, kept, is_same) in [
            (json!({"later": 1}), json!({}), true),
            (json!({"hostnameOverride": "gated"}), json!({}), true),
            (volumes("laterSource"), volumes("emptyDir"), true),
            (json!({}), json!({"laterDefault": 1}), true),
            (json!({"hostname": "a"}), json!({"hostname": "b"}), false),
            (json!({}), json!({"hostname": "b"}), false),
        ] {
            let deployment = deployment(&sent);
            let set: ReplicaSet = read(&with(&sent_set(&deployment), "spec.template.spec", kept));
            assert_eq!(is_same_revision(&deployment, &set), is_same, "{sent}");
            assert_eq!(find(&deployment, &[Arc::new(set)]).is_some(), is_same, "{sent}");
        }
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn finds_the_set_of_each_revision_and_makes_it_as_upstream_does() {
            let recording = Recording::read("deployment-rollout");
            let (deployments, sets) =
                (recording.versions::<Deployment>(), recording.versions::<ReplicaSet>());
            let deployment = &deployments[0].1;
            let created = &sets[0].1;
            let all: Vec<_> = recording.states::<ReplicaSet>(usize::MAX, 0).remove(0);
            assert_eq!(all[find(deployment, &all).unwrap()].name(), created.name());
            let last = &deployments.last().unwrap().1;
            assert_ne!(find(last, &all), find(deployment, &all));

            let mut made = new_set(deployment, 1);
            let hash = made.metadata.labels.as_ref().unwrap()[HASH_LABEL].clone();
            let text = serde_json::to_string(&made)
                .unwrap()
                .replace(&hash, &created.metadata.labels.as_ref().unwrap()[HASH_LABEL]);
            made = serde_json::from_str(&text).unwrap();
            made.spec.as_mut().unwrap().replicas = Some(3);
            assert_eq!(made.spec, created.spec);
            assert_eq!(made.metadata.name, created.metadata.name);
            assert_eq!(made.metadata.annotations, created.metadata.annotations);
            assert_eq!(made.metadata.owner_references, created.metadata.owner_references);
        }
    }
}
