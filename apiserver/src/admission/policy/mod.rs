//! CEL admission policies: finds the policies, bindings and parameters that match a request.

mod compiled;
mod mutating;
mod parameters;
mod validating;

pub(super) use mutating::Mutating;
pub(super) use validating::Validating;

use std::sync::Arc;

use api::Resource;
use compiled::{Binding, Policy};
use serde_json::Value;

use super::manifests::Manifests;
use super::matching::RuleIndex;
use super::{Attributes, Context};
use crate::error::Error;
use crate::storage::{Index, Object, Term};

const GROUP: &str = "admissionregistration.k8s.io";

/// One evaluation of a policy: with one binding and one parameter object.
struct Invocation {
    policy: Arc<Policy>,
    binding: Arc<Binding>,
    /// The API version that the request matched in.
    matched: Arc<Resource>,
    /// Null if the policy has no parameters.
    parameters: Value,
}

/// A misconfigured policy or binding.
struct ConfigurationError {
    policy: Arc<Policy>,
    binding: Option<Arc<Binding>>,
    why: String,
}

/// A policy and its bindings.
type Bound = (Arc<Policy>, Vec<Arc<Binding>>);

/// The indexes of the stored policies of one kind, and of their bindings.
struct Indexes {
    policies: RuleIndex,
    /// By `policyName`.
    bindings: Index,
}

impl Default for Indexes {
    fn default() -> Self {
        let policy_name = |object: &Object| {
            Vec::from_iter(object.typed::<Binding>().map(|binding| Term::of(&binding.spec.policy_name)))
        };
        Self { policies: RuleIndex::default(), bindings: Index::new(policy_name) }
    }
}

/// The `mutating` or `validating` policies that have bindings and may match a request: those from files, and then the
/// stored ones.
async fn bound_policies(
    context: &Context,
    attributes: &Attributes<'_>,
    manifests: &Manifests,
    indexes: &Indexes,
    kind: &str,
) -> Result<Vec<Bound>, Error> {
    let mut all = Vec::new();
    if let Some(objects) = manifests.current() {
        all = bind(objects.bindings.values(), |name| objects.configurations.get(name).cloned());
    }
    // No stored policy sees policies and their bindings, so that it cannot lock everybody out.
    if attributes.resource.group == GROUP && attributes.resource.plural.contains("admissionpolic") {
        return Ok(all);
    }

    let bindings = context.caches.of_readable(GROUP, &format!("{kind}admissionpolicybindings")).await?;
    if bindings.is_empty() {
        return Ok(all);
    }

    let policies = context.caches.of_readable(GROUP, &format!("{kind}admissionpolicies")).await?;
    for policy in indexes.policies.candidates(&policies, attributes.resource) {
        let own = indexes.bindings.find(&bindings, &[Term::of(&policy.name)], usize::MAX);
        all.extend(bind(own.iter(), |name| (name == &*policy.name).then(|| policy.clone())));
    }
    Ok(all)
}

/// Groups bindings by their policy, and orders both by name.
fn bind<'a>(
    bindings: impl Iterator<Item = &'a Arc<Object>>,
    policy: impl Fn(&str) -> Option<Arc<Object>>,
) -> Vec<Bound> {
    let mut bindings: Vec<_> = bindings.filter_map(|object| object.typed::<Binding>()).collect();
    bindings.sort_by(|one, other| {
        (&one.spec.policy_name, one.name()).cmp(&(&other.spec.policy_name, other.name()))
    });
    bindings
        .chunk_by(|one, other| one.spec.policy_name == other.spec.policy_name)
        .filter_map(|group| Some((policy(&group[0].spec.policy_name)?.typed::<Policy>()?, group.to_vec())))
        .collect()
}

/// The invocations of the `mutating` or `validating` policies that match a request.
async fn find_matching(
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
    manifests: &Manifests,
    indexes: &Indexes,
    kind: &str,
) -> Result<Vec<Result<Invocation, ConfigurationError>>, Error> {
    let mut all = Vec::new();
    for (policy, bindings) in bound_policies(context, attributes, manifests, indexes, kind).await? {
        let Some(matched) = policy.matches.matched_version(context, attributes, object).await? else {
            continue;
        };
        let source = match parameters::Source::new(context, &policy) {
            Ok(source) => source,
            Err(why) => {
                all.push(Err(ConfigurationError { policy, binding: None, why }));
                continue;
            }
        };
        for binding in &bindings {
            if let Some(matches) = &binding.spec.match_resources
                && matches.matched_version(context, attributes, object).await?.is_none()
            {
                continue;
            }
            let (policy, binding) = (policy.clone(), binding.clone());
            match source.find(context, &binding, attributes.namespace).await? {
                Err(why) => all.push(Err(ConfigurationError { policy, binding: Some(binding), why })),
                Ok(found) => all.extend(found.into_iter().map(|parameters| {
                    let (policy, binding, matched) = (policy.clone(), binding.clone(), matched.clone());
                    Ok(Invocation { policy, binding, matched, parameters })
                })),
            }
        }
    }
    Ok(all)
}

impl ConfigurationError {
    /// The denial message, in upstream's words.
    fn message(&self) -> String {
        let part = if self.binding.is_some() { "binding" } else { "policy" };
        format!("failed to configure {part}: {}", self.why)
    }
}
