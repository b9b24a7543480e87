//! The objects that a policy takes its parameters from.

use std::sync::Arc;

use api::Resource;
use api::selector::Labels;
use serde_json::Value;

use super::compiled::{Binding, Policy};
use crate::admission::Context;
use crate::error::Error;
use crate::offload;
use crate::scheme::versions;
use crate::storage::total_size;

/// The resource of a policy's `paramKind`; `None` if it has none.
pub(super) struct Source(Option<Arc<Resource>>);

impl Source {
    /// Resolves `paramKind`. Fails if that kind is not served.
    pub(super) fn new(context: &Context, policy: &Policy) -> Result<Self, String> {
        let Some(kind) = &policy.parameters else { return Ok(Self(None)) };
        let (api_version, name) =
            (kind.api_version.as_deref().unwrap_or_default(), kind.kind.as_deref().unwrap_or_default());
        let kube_core::GroupVersion { group, version } = api::group_version(api_version);
        let resource =
            context.scheme.of_kind(&group, name).into_iter().find(|resource| resource.version == version);
        let unknown =
            || format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={name}'");
        resource.ok_or_else(unknown).map(|resource| Self(Some(resource)))
    }

    /// The parameter objects of a binding, or its configuration error. The policy is evaluated once for each.
    pub(super) async fn find(
        &self,
        context: &Context,
        binding: &Binding,
        namespace: &str,
    ) -> Result<Result<Vec<Value>, String>, Error> {
        let (Some(resource), Some(reference)) = (&self.0, &binding.spec.param_ref) else {
            return Ok(Ok(vec![Value::Null]));
        };
        let problem = |why: &str| Ok(Err(why.to_owned()));
        let named = reference.namespace.as_deref().filter(|namespace| !namespace.is_empty());
        let namespace = match (resource.namespaced, named) {
            (false, Some(_)) => {
                return problem("paramRef.namespace must not be provided for a cluster-scoped `paramKind`");
            }
            (false, None) => "",
            (true, Some(named)) => named,
            (true, None) if namespace.is_empty() => {
                return problem(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                );
            }
            (true, None) => namespace,
        };
        let cache = context.caches.cache(&context.scheme.stored(resource)).await?;
        let name = reference.name.as_deref().filter(|name| !name.is_empty());
        cache.check_readable(namespace, name.unwrap_or_default())?;
        let cacher = context.caches.cacher(resource);
        let revision = cacher.applied();
        let mut found: Vec<_> = match (name, &reference.selector) {
            (Some(name), _) => cache.get_elided(namespace, name).into_iter().collect(),
            (None, Some(selector)) => {
                let selector = match Labels::from_object(selector) {
                    Ok(selector) => selector,
                    Err(error) => return Ok(Err(error.to_string())),
                };
                let mut all = cache.list(namespace);
                all.retain(|object| selector.matches(object.labels()));
                all
            }
            (None, None) => return problem("one of name or selector must be provided"),
        };
        if found.is_empty() && reference.parameter_not_found_action.as_deref() == Some("Deny") {
            return problem("no params found for policy binding with `Deny` parameterNotFoundAction");
        }
        cacher.load_elided(&cache, &mut found, revision).await?;
        let found = versions::serve_all(&context.scheme, resource, found).await?;
        offload::charge(total_size(&found)).await;
        Ok(Ok(found.iter().map(|object| object.value()).collect()))
    }
}
