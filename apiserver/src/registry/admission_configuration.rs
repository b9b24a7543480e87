//! Webhook configurations, admission policies and their bindings: the names that are reserved for files, and webhook
//! rules that can never match.

use std::collections::HashSet;

use api::json::JsonExt;
use api::{Gate, validation};
use serde_json::Value;

use super::{is_review, meta};
use crate::error::Error;
use crate::request::Request;

/// Ends the name of each object in a `staticManifestsDir`.
pub(crate) const STATIC_SUFFIX: &str = ".static.k8s.io";

/// Rejects a new object with a reserved name, and warns of a stored one.
pub(super) fn check(request: &Request, new: &Value, old: Option<&Value>) -> Result<(), Error> {
    if !request.subresource.is_empty() {
        return Ok(());
    }

    let name = meta::text(new, "name");
    if name.ends_with(STATIC_SUFFIX) {
        let why = format!(
            "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be \
             managed via the API"
        );
        if old.is_none() && Gate::ManifestBasedAdmissionControlConfig.is_enabled() {
            return Err(Error::invalid(
                &request.resource,
                name,
                validation::invalid(new, "metadata.name", &why),
            ));
        }
        request.warnings.add(format!("metadata.name: {why}"));
    }

    if Gate::ExcludeAdmissionWebhookVirtualResources.is_enabled() {
        excluded_rules(new).into_iter().for_each(|warning| request.warnings.add(warning));
    }
    Ok(())
}

/// A warning for each review resource that a webhook's rule names.
pub(crate) fn excluded_rules(configuration: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (hook_index, hook) in configuration["webhooks"].items().iter().enumerate() {
        for (rule_index, rule) in hook["rules"].items().iter().enumerate() {
            warnings.extend(named_reviews(rule).into_iter().map(|resource| {
                format!(
                    "webhooks[{hook_index}].rules[{rule_index}]: {resource} is excluded from admission webhooks; this \
                     rule will have no effect"
                )
            }));
        }
    }
    warnings
}

/// The review resources of a rule, in its order. A rule with a wildcard is not about them.
fn named_reviews(rule: &Value) -> Vec<String> {
    let [groups, plurals] = ["apiGroups", "resources"].map(|field| {
        let mut seen = HashSet::new();
        rule[field]
            .items()
            .iter()
            .map(|name| name.str())
            .filter(|name| seen.insert(*name))
            .collect::<Vec<_>>()
    });
    if groups.contains(&"*") || plurals.contains(&"*") {
        return Vec::new();
    }

    let mut found = Vec::new();
    for group in groups {
        let reviews = api::builtin().iter().filter(|resource| resource.group == group && is_review(resource));
        let mut named: Vec<_> =
            reviews.filter_map(|review| plurals.iter().position(|plural| *plural == review.plural)).collect();
        named.sort_unstable();
        found.extend(named.into_iter().map(|index| format!("{}.{group}", plurals[index])));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_rules_that_name_a_review_get_a_warning() {
        let rules = json!([
            {"apiGroups": ["*"], "resources": ["tokenreviews"]},
            {"apiGroups": ["", "authentication.k8s.io"], "resources": ["pods", "tokenreviews", "tokenreviews"]},
            {"apiGroups": ["authorization.k8s.io"], "resources": ["*", "subjectaccessreviews"]},
        ]);
        let expected = "webhooks[0].rules[1]: tokenreviews.authentication.k8s.io is excluded from admission webhooks; \
                        this rule will have no effect";
        assert_eq!(excluded_rules(&json!({"webhooks": [{"rules": rules}]})), [expected]);
    }
}
