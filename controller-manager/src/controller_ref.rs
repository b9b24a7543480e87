//! Adopts and releases dependents by selector and controller reference. Upstream: `ControllerRefManager`
//! (`ClaimObject`).

use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Error, Key, Object};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::json;

use crate::caches::Shared;
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::pods::Pod;
use crate::steps::Steps;
use crate::{live, selection};

/// What to do about the objects an owner might control.
#[derive(Debug)]
pub(crate) struct Claims<K> {
    /// Controlled by the owner and still selected.
    pub(crate) kept: Vec<Arc<K>>,
    /// Selected orphans.
    pub(crate) adopt: Vec<Arc<K>>,
    /// Controlled by the owner but no longer selected.
    pub(crate) release: Vec<Arc<K>>,
    /// A finalizer that is added and removed together with the owner reference.
    pub(crate) finalizer: Option<&'static str>,
}

/// Classifies `candidates`, which are in the owner's namespace. A terminating owner adopts and releases nothing.
pub(crate) fn plan<O: Object, K: CachedObject>(
    owner: &O,
    selector: &Labels,
    candidates: Vec<Arc<K>>,
) -> Claims<K> {
    let mut claims = Claims { kept: Vec::new(), adopt: Vec::new(), release: Vec::new(), finalizer: None };
    for object in candidates {
        let meta_ref = object.meta_ref();
        let (selected, is_terminating) = (selector.matches(meta_ref.labels), meta_ref.is_terminating);
        match meta_ref.controller() {
            Some(controller) if controller.uid != owner.uid() => {}
            Some(_) if selected => claims.kept.push(object),
            Some(_) if !owner.is_terminating() => claims.release.push(object),
            None if selected && !owner.is_terminating() && !is_terminating => claims.adopt.push(object),
            _ => {}
        }
    }
    claims
}

/// Adopts and releases objects as planned, and returns all that the owner now controls. A rejected release goes into
/// `steps`. A rejected adoption is an error, since the owner would otherwise create a duplicate of the orphan.
pub(crate) async fn execute<O: Object, K: Shared>(
    ctx: &Context,
    owner: &O,
    claims: Claims<K>,
    steps: &mut Steps,
) -> Result<Vec<Arc<K>>, Error> {
    let mut controlled = claims.kept;
    if claims.adopt.is_empty() && claims.release.is_empty() {
        return Ok(controlled);
    }
    // The cache may not show yet that the owner is terminating; an orphan that it adopted would be garbage collected.
    live::confirm(&ctx.client, owner).await?;
    for object in claims.release {
        let mut patch = json!({"ownerReferences": [{"$patch": "delete", "uid": owner.uid()}]});
        if let Some(finalizer) = claims.finalizer {
            patch["$deleteFromPrimitiveList/finalizers"] = json!([finalizer]);
        }
        steps.record(ctx.patch_metadata(&*object, patch).await)?;
    }

    let mut adoptions = Steps::default();
    for object in claims.adopt {
        let mut patch = json!({"ownerReferences": [owner.controller_reference()]});
        if let Some(finalizer) = claims.finalizer {
            patch["finalizers"] = json!([finalizer]);
        }
        let adopted = adoptions.record(ctx.patch_metadata(&*object, patch).await)?;
        controlled.extend(adopted.flatten().map(Arc::new));
    }
    adoptions.finish().map(|()| controlled)
}

/// Classifies the pods that an owner controls, and the orphans that it selects and `may_adopt`.
pub(crate) fn plan_pods(
    ctx: &Context,
    owner: &impl Object,
    selector: &Labels,
    may_adopt: impl Fn(&Pod) -> bool,
) -> Claims<Pod> {
    let mut candidates = ctx.caches.pods_of(owner);
    let orphans = selection::select(&ctx.caches.orphan_pods, owner.namespace(), selector);
    candidates.extend(orphans.into_iter().filter(|pod| may_adopt(pod)));
    plan(owner, selector, candidates)
}

/// The controllers of this kind that an object has before and after a change, with their keys.
pub(crate) fn owners<'a, K: CachedObject>(
    change: &'a Change<K>,
    kind: &'a str,
) -> impl Iterator<Item = (Key, &'a OwnerReference)> {
    change.old.iter().chain(&change.new).filter_map(move |object| {
        let owner = object.meta_ref().controller().filter(|owner| owner.kind == kind)?;
        Some((Key::new(object.sort_key().0, &owner.name), owner))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::Pod;
    use k8s_openapi::api::apps::v1::ReplicaSet;

    fn pod(name: &str, app: &str, owner: Option<&str>) -> Arc<Pod> {
        let owners: Vec<_> = owner
            .iter()
            .map(|uid| json!({"uid": uid, "controller": true, "name": "", "kind": "", "apiVersion": ""}))
            .collect();
        let meta = json!({"name": name, "labels": {"app": app}, "ownerReferences": owners});
        Arc::new(serde_json::from_value(json!({"metadata": meta})).unwrap())
    }

    #[test]
    fn adopts_selected_orphans_and_releases_unselected_dependents() {
        let mut owner = ReplicaSet::default();
        owner.metadata.uid = Some("me".to_owned());
        let selector = Labels::parse("app=web").unwrap();
        let pods = || {
            vec![
                pod("mine", "web", Some("me")),
                pod("relabelled", "db", Some("me")),
                pod("orphan", "web", None),
                pod("strange-orphan", "db", None),
                pod("anothers", "web", Some("you")),
            ]
        };
        let names = |pods: &[Arc<Pod>]| pods.iter().map(|pod| pod.name().to_owned()).collect::<Vec<_>>();
        let claims = plan(&owner, &selector, pods());
        assert_eq!(names(&claims.kept), ["mine"]);
        assert_eq!(names(&claims.adopt), ["orphan"]);
        assert_eq!(names(&claims.release), ["relabelled"]);
        owner.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into());
        let claims = plan(&owner, &selector, pods());
        assert!(claims.adopt.is_empty() && claims.release.is_empty());
    }
}
