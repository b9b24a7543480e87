//! `OwnerReferencesPermissionEnforcement`: changing an object's owners needs the permission to delete it, and blocking
//! an owner's deletion needs the permission to update that owner's finalizers.

use std::collections::{HashMap, HashSet};

use api::json::JsonExt;
use serde_json::Value;

use super::{Attributes, Context, Outcome, Plugin};
use crate::request::Access;
use crate::scheme::Scheme;

const CANNOT_DELETE: &str = "cannot set an ownerRef on a resource you can't delete";
const CANNOT_FINALIZE: &str =
    "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on";

pub(super) struct PermissionEnforcement;

impl Plugin for PermissionEnforcement {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.writes() && !(attributes.is_of("", "pods") && attributes.subresource == "status")
    }

    async fn validate(&self, context: &Context, attributes: &Attributes<'_>, object: &Value) -> Outcome {
        let (new, old) = (owners(object), attributes.old.map(owners).unwrap_or_default());
        if new == old {
            return Ok(());
        }
        if attributes.old.is_some() {
            let resource = attributes.resource;
            let delete = Access {
                subresource: attributes.subresource.to_owned(),
                namespace: attributes.namespace.to_owned(),
                name: attributes.name.to_owned(),
                ..Access::new("delete", &resource.group, &resource.version, &resource.plural)
            };
            require(context, attributes, object, &delete, CANNOT_DELETE).await?;
        }
        let blocking = newly_blocking(new, old);
        let anything = Access { name: "*".to_owned(), ..finalize("*", "*", "*") };
        if blocking.is_empty() || context.authorizer.decide(attributes.user, &anything).await?.allowed {
            return Ok(());
        }
        let mut by_kind = HashMap::new();
        for owner in blocking {
            let (version, kind) = (owner["apiVersion"].str(), owner["kind"].str());
            let find = || finalize_kind(&context.scheme, version, kind, attributes.namespace);
            let Some(access) = by_kind.entry((version, kind)).or_insert_with(find) else {
                let why = format!(
                    "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
                     {version} Kind {kind}: no matches for kind {kind:?} in version {version:?}"
                );
                return Err(attributes.forbidden(object, why));
            };
            access.name = owner["name"].str().to_owned();
            require(context, attributes, object, access, CANNOT_FINALIZE).await?;
        }
        Ok(())
    }
}

async fn require(
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
    access: &Access,
    why: &str,
) -> Outcome {
    let decision = context.authorizer.decide(attributes.user, access).await?;
    if decision.allowed {
        return Ok(());
    }
    let error = decision.error.as_deref().unwrap_or("<nil>");
    Err(attributes.forbidden(object, format!("{why}: {}, {error}", decision.reason)))
}

fn owners(object: &Value) -> &[Value] {
    object["metadata"]["ownerReferences"].items()
}

fn newly_blocking<'a>(new: &'a [Value], old: &[Value]) -> Vec<&'a Value> {
    let blocks = |owner: &&Value| owner["blockOwnerDeletion"] == true;
    let blocked: HashSet<_> = old.iter().filter(blocks).map(|owner| &owner["uid"]).collect();
    new.iter().filter(blocks).filter(|owner| !blocked.contains(&owner["uid"])).collect()
}

fn finalize(group: &str, version: &str, plural: &str) -> Access {
    Access { subresource: "finalizers".to_owned(), ..Access::new("update", group, version, plural) }
}

/// The update of the finalizers of a built-in, custom or aggregated kind; `None` if the kind is unknown.
fn finalize_kind(scheme: &Scheme, api_version: &str, kind: &str, namespace: &str) -> Option<Access> {
    let kube_core::GroupVersion { group, version } = api::group_version(api_version);
    let local = scheme.of_kind(&group, kind).into_iter().find(|resource| resource.version == version);
    let (plural, is_namespaced) = local.map(|one| (one.plural.clone(), one.namespaced)).or_else(|| {
        let discovery = scheme.delegate(&finalize(&group, &version, ""))?.discovery();
        let found = discovery["resources"].items().iter().find(|one| one["responseKind"]["kind"] == kind)?;
        Some((found["resource"].str().to_owned(), found["scope"] == "Namespaced"))
    })?;
    let namespace = if is_namespaced { namespace.to_owned() } else { String::new() };
    Some(Access { namespace, ..finalize(&group, &version, &plural) })
}
