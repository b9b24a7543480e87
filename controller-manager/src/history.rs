//! The ControllerRevisions of StatefulSets and DaemonSets. Upstream: `history.Interface`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Error, Key, Object, WorkQueue};
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};

use crate::caches::Shared;
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::steps::{Steps, is_transient};
use crate::{controller_ref, live, selection, template_hash, unknown_fields};

/// An owner's revisions, split into that of its current template and the rest.
#[derive(Debug)]
pub(crate) struct History {
    /// The revision of the current template, as it should be stored.
    pub(crate) current: ControllerRevision,
    /// Whether `current` must be written: created if it has no UID, otherwise updated.
    pub(crate) is_changed: bool,
    /// All other revisions, oldest first.
    pub(crate) old: Vec<Arc<ControllerRevision>>,
}

/// Finds or builds the revision for `template` among the owner's `revisions`. `hash_label` is the label that carries
/// the template's hash.
pub(crate) fn plan<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    collisions: Option<i32>,
    hash_label: &str,
    mut revisions: Vec<Arc<ControllerRevision>>,
) -> History {
    revisions.sort_by_key(|revision| revision.revision);
    let whole_spec = unknown_fields::whole_pod_spec(owner, template);
    let data = snapshot(template, whole_spec.as_ref());
    let same =
        revisions.iter().rposition(|revision| revision.data.as_ref().is_some_and(|known| known.0 == data));
    let same = same.or_else(|| {
        let latest = revisions.last().filter(|_| O::KIND == StatefulSet::KIND)?;
        let (known, whole) = defaulted_template(latest)?;
        (known == *template && whole == whole_spec).then(|| revisions.len() - 1)
    });
    let found = same.map(|at| ControllerRevision::clone(&revisions.remove(at)));
    let next = revisions.last().map_or(0, |newest| newest.revision).saturating_add(1);
    let Some(mut current) = found else {
        let hash = template_hash::hash(template, whole_spec.as_ref(), collisions);
        let current = new_revision(owner, template, &hash, hash_label, data, next);
        return History { current, is_changed: true, old: revisions };
    };
    let is_changed = current.revision < next;
    current.revision = current.revision.max(next);
    History { current, is_changed, old: revisions }
}

/// A revision's data: the strategic merge patch that restores `template`.
fn snapshot(template: &PodTemplateSpec, whole_spec: Option<&Value>) -> Value {
    let mut template = unknown_fields::to_value(template).expect("a template is less deep than its owner");
    if let Some(spec) = whole_spec {
        template["spec"] = spec.clone();
    }
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

/// The pod template of a revision.
pub(crate) fn template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    api::decode::from_value(revision.data.as_ref()?.0.pointer("/spec/template").filter(|it| it.is_object())?)
        .ok()
}

/// The whole pod spec of a revision that has this [`template`]; `None` if it has no unknown field.
pub(crate) fn whole_pod_spec(revision: &ControllerRevision, template: &PodTemplateSpec) -> Option<Value> {
    unknown_fields::complete(&template.spec, revision.data.as_ref()?.0.pointer(unknown_fields::POD_SPEC)?)
}

/// A revision's template as the API server would store it now, so that a new default or encoding restarts no
/// StatefulSet. Also gives its whole pod spec, if that has unknown fields. Upstream:
/// `setMatchesLatestExistingRevision`.
fn defaulted_template(revision: &ControllerRevision) -> Option<(PodTemplateSpec, Option<Value>)> {
    let schema = api::schema::builtin(StatefulSet::GROUP, StatefulSet::VERSION, StatefulSet::KIND)?;
    let stored = template(revision)?;
    let mut set = snapshot(&stored, whole_pod_spec(revision, &stored).as_ref());
    api::defaults::apply_to(&schema, &mut set);

    let defaulted = &set["spec"]["template"];
    let known: PodTemplateSpec = api::decode::from_value(defaulted).ok()?;
    let whole = unknown_fields::complete(&known.spec, &defaulted["spec"]);
    Some((known, whole))
}

fn new_revision<O: Object>(
    owner: &O,
    template: &PodTemplateSpec,
    hash: &str,
    hash_label: &str,
    data: Value,
    revision: i64,
) -> ControllerRevision {
    let mut labels: BTreeMap<_, _> =
        template.metadata.iter().filter_map(|meta| meta.labels.clone()).flatten().collect();
    labels.insert(hash_label.to_owned(), hash.to_owned());
    let mut name = owner.name().to_owned();
    // The longest name that leaves room for a hash, as upstream cuts it.
    name.truncate(223);
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{name}-{hash}")),
            namespace: owner.metadata().namespace.clone(),
            labels: Some(labels),
            annotations: owner.metadata().annotations.clone(),
            owner_references: Some(vec![owner.controller_reference()]),
            ..Default::default()
        },
        data: Some(RawExtension(data)),
        revision,
    }
}

/// The owner's revisions, after it has adopted those that a predecessor left as orphans.
pub(crate) async fn claim<O: Object>(
    ctx: &Context,
    owner: &O,
    selector: &Labels,
    steps: &mut Steps,
) -> Result<Vec<Arc<ControllerRevision>>, Error> {
    let orphans = selection::select(&ctx.caches.orphan_revisions, owner.namespace(), selector);
    let claims = controller_ref::plan(owner, selector, orphans);
    controller_ref::execute(ctx, owner, claims, steps).await?;
    Ok(selection::owned(&ctx.caches.revisions_by_owner, owner.namespace(), owner.uid()))
}

/// Enqueues the owner of a changed revision; for an orphan, all that might adopt it.
pub(crate) fn watch<O: Object + Shared>(
    setup: &mut Setup,
    queue: &WorkQueue<Key>,
    selector: fn(&O) -> Option<&LabelSelector>,
) {
    setup.watch(queue, move |change: &Change<ControllerRevision>, queue, caches| {
        let namespace = change.object().namespace();
        match change.object().controller() {
            Some(owner) if owner.kind == O::KIND => queue.add(Key::new(namespace, &owner.name)),
            Some(_) => {}
            None => {
                let labels = change.object().meta_ref().labels;
                for owner in O::cache(caches).in_namespace(namespace) {
                    if selector(&owner).is_some_and(|selector| selection::may_select(selector, labels)) {
                        queue.add(owner.key());
                    }
                }
            }
        }
    });
}

/// Deletes surplus revisions, unless the owner has changed: it may have rolled back to one of them.
pub(crate) async fn prune<O: Object>(
    ctx: &Context,
    owner: &O,
    surplus: Vec<Arc<ControllerRevision>>,
) -> Result<(), Error> {
    let mut steps = Steps::default();
    for revision in surplus {
        live::confirm(&ctx.client, owner).await?;
        steps.record(ctx.delete(&*revision).await)?;
    }
    steps.finish()
}

/// Increments `status.collisionCount`. Fails on overflow.
pub(crate) fn next_collision_count(count: i32) -> Result<i32, Error> {
    count.checked_add(1).ok_or_else(|| Error::Config("status.collisionCount would overflow".to_owned()))
}

/// Stores the current revision if it has changed. `None` if its name belongs to another template: increment the
/// collision count and retry. A rejection goes into `steps`, and the revision is returned as it was planned.
pub(crate) async fn write(
    ctx: &Context,
    owner: &impl Object,
    history: &History,
    steps: &mut Steps,
) -> Result<Option<ControllerRevision>, Error> {
    let result = try_write(ctx, history).await;
    if let Some(error) = result.as_ref().err().filter(|error| !is_transient(error)) {
        let reason = if is_stored(&history.current) { "FailedUpdate" } else { "FailedCreate" };
        ctx.warn(
            owner,
            reason,
            format!("Error writing ControllerRevision {}: {error}", history.current.name()),
        );
    }

    Ok(steps.record(result)?.unwrap_or_else(|| Some(history.current.clone())))
}

/// Whether the revision exists. A rollout waits for that, or `kubectl rollout undo` would pick the wrong revision.
pub(crate) fn is_stored(revision: &ControllerRevision) -> bool {
    !revision.uid().is_empty()
}

async fn try_write(ctx: &Context, history: &History) -> Result<Option<ControllerRevision>, Error> {
    let (api, current) = (ctx.api::<ControllerRevision>(), &history.current);
    if !history.is_changed {
        return Ok(Some(current.clone()));
    }
    let written = if current.uid().is_empty() {
        match api.create(current).await {
            Err(error) if error.is_already_exists() => {
                let existing = api.get(&current.key()).await?;
                match existing.filter(|existing| existing.data == current.data) {
                    Some(existing) => existing,
                    None => return Ok(None),
                }
            }
            Err(error) if error.is_namespace_terminating() => return Ok(Some(current.clone())),
            created => created?,
        }
    } else {
        api.update(current).await?
    };
    ctx.caches.revisions.observe(&written);
    Ok(Some(written))
}

/// Old revisions beyond the limit that no pod and no status refers to.
pub(crate) fn surplus(
    old: &[Arc<ControllerRevision>],
    limit: Option<i32>,
    is_used: impl Fn(&ControllerRevision) -> bool,
) -> Vec<Arc<ControllerRevision>> {
    let unused: Vec<_> = old.iter().filter(|revision| !is_used(revision)).cloned().collect();
    let limit = limit.map_or(10, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let surplus = unused.len().saturating_sub(limit);
    unused.into_iter().take(surplus).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::DaemonSet;

    #[test]
    fn a_stateful_set_keeps_a_latest_revision_that_differs_only_in_defaults() {
        let stored = |revision, image| {
            let template = json!({"$patch": "replace", "metadata": {"creationTimestamp": null, "labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c", "image": image, "resources": {}}]}});
            let data = Some(RawExtension(json!({"spec": {"template": template}})));
            Arc::new(ControllerRevision { data, revision, ..Default::default() })
        };
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {
            "containers": [{"name": "c", "image": "db:1", "imagePullPolicy": "IfNotPresent", "resources": {},
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File"}],
            "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
            "securityContext": {}, "terminationGracePeriodSeconds": 30,
        }});
        let template = serde_json::from_value(template).unwrap();
        for (older, latest, expected) in [("db:2", "db:1", (2, false, 1)), ("db:1", "db:2", (3, true, 2))] {
            let revisions = vec![stored(2, latest), stored(1, older)];
            let history = plan(&StatefulSet::default(), &template, None, "hash", revisions);
            assert_eq!((history.current.revision, history.is_changed, history.old.len()), expected);
        }
    }

    #[test]
    fn a_change_of_only_an_unknown_field_is_a_new_revision() {
        let plan_with = |later: Value, revisions| {
            let spec = json!({"containers": [], "later": later});
            let mut set = json!({"spec": {"template": {"spec": spec}}});
            api::defaults::apply_to(&api::schema::builtin("apps", "v1", "StatefulSet").unwrap(), &mut set);
            let set: StatefulSet = crate::tests::fixtures::read(&set);
            plan(&set, &set.spec.as_ref().unwrap().template, None, "hash", revisions)
        };

        for before in [json!(null), json!(1)] {
            let first = Arc::new(plan_with(before.clone(), Vec::new()).current);
            for now in [json!(null), json!(1), json!(2)] {
                let history = plan_with(now.clone(), vec![first.clone()]);
                assert_eq!(history.is_changed, now != before, "{before} {now}");
                assert_eq!(history.current.name() != first.name(), now != before, "{before} {now}");
            }
        }
    }

    #[test]
    fn a_rolled_back_template_gets_the_newest_revision() {
        let (owner, mut template) = (DaemonSet::default(), PodTemplateSpec::default());
        let first = Arc::new(plan(&owner, &template, None, "hash", Vec::new()).current);
        template.spec.get_or_insert_default().host_network = Some(true);
        let second = Arc::new(plan(&owner, &template, None, "hash", vec![first.clone()]).current);
        assert_eq!((first.revision, second.revision), (1, 2));
        template.spec = None;
        let back = plan(&owner, &template, None, "hash", vec![second.clone(), first.clone()]);
        assert_eq!((back.current.name(), back.current.revision, back.is_changed), (first.name(), 3, true));
        assert_eq!(super::template(&second).unwrap().spec.unwrap().host_network, Some(true));
    }

    #[test]
    fn a_revision_holds_the_patch_that_restores_its_template() {
        let owner: StatefulSet =
            serde_json::from_value(json!({"metadata": {"name": "db", "uid": "u"}})).unwrap();
        let metadata = json!({"labels": {"app": "db"}});
        let template = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let made = plan(&owner, &template, None, "hash", Vec::new()).current;
        assert_eq!(
            json!(made.data),
            json!({"spec": {"template": {"$patch": "replace", "metadata": metadata}}})
        );
        assert_eq!(
            json!(made.metadata.labels),
            json!({"app": "db", "hash": made.name().strip_prefix("db-")})
        );
        assert_eq!(made.controller().unwrap().uid, "u");
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        fn check<O: Object>(recording: &str, label: &str, template: impl Fn(&O) -> PodTemplateSpec) {
            let recording = Recording::read(recording);
            let owner = &recording.versions::<O>()[0].1;
            let recorded = &recording.versions::<ControllerRevision>()[0].1;
            let made = plan(&**owner, &template(owner), None, label, Vec::new()).current;
            let anonymous = |revision: &ControllerRevision| {
                let mut revision = revision.clone();
                let hash = revision.metadata.labels.as_mut().unwrap().remove(label).unwrap();
                assert_eq!(revision.name(), format!("{}-{hash}", owner.name()));
                (
                    revision.data,
                    revision.revision,
                    revision.metadata.labels,
                    revision.metadata.owner_references,
                    revision.metadata.annotations,
                )
            };
            assert_eq!(anonymous(&made), anonymous(recorded));
        }

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn revisions_are_those_of_the_recordings() {
            check::<DaemonSet>("daemonset", "controller-revision-hash", |set| {
                set.spec.clone().unwrap().template
            });
            check::<StatefulSet>("statefulset-ordered", "controller.kubernetes.io/hash", |set| {
                set.spec.clone().unwrap().template
            });
        }
    }
}
