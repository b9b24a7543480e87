//! A PlacementPolicy with its selectors parsed: what it selects, and where to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::selector::Labels;
use client::{Cached, Error, Identity, Object, Raw, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::kinds::Id;
use crate::member::Member;
use crate::names::ALLOW_OVERRIDES_ANNOTATION;
use crate::resources::{Clusters, PlacementPolicy};

const DEFAULT_SECONDS: u32 = 60;

#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) object: PlacementPolicy,
    /// A validation error that the CRD's schema cannot catch. The policy's templates then stay as they are placed.
    pub(crate) error: Option<String>,
    /// One for each of `spec.resources`.
    resources: Vec<Labels>,
    clusters: Labels,
    /// For each of `spec.overrides` the selector of members, and the patch.
    overrides: Vec<(Labels, String)>,
}

impl Policy {
    pub(crate) fn new(mut object: PlacementPolicy) -> Self {
        object.metadata.managed_fields = None;
        let (spec, mut error) = (&object.spec, None);
        let mut parse = |field: &str, selector: &Option<LabelSelector>| {
            let parsed = selector.as_ref().map(Labels::from_object).transpose();
            let parsed = parsed.inspect_err(|why| error = Some(format!("spec.{field}.labelSelector: {why}")));
            parsed.ok().flatten().unwrap_or_default()
        };
        let resources = spec.resources.iter().enumerate();
        let resources =
            resources.map(|(at, one)| parse(&format!("resources[{at}]"), &one.label_selector)).collect();
        let overrides = spec.overrides.iter().enumerate().map(|(at, one)| {
            (parse(&format!("overrides[{at}].clusters"), &one.clusters.label_selector), one.patch.to_string())
        });
        let overrides = overrides.collect();
        let clusters = parse("clusters", &spec.clusters.label_selector);
        Self { object, error, resources, clusters, overrides }
    }

    pub(crate) fn selects(&self, id: &Id, labels: &BTreeMap<String, String>) -> bool {
        self.object.spec.resources.iter().zip(&self.resources).any(|(one, selector)| {
            id.kind().matches(&one.kind, one.group.as_deref())
                && (one.kind != "*" || !is_helm_release(id))
                && allows(&one.name, &id.name)
                && selector.matches(labels)
        })
    }

    pub(crate) fn targets(&self, member: &Member) -> bool {
        has(&self.object.spec.clusters, &self.clusters, member)
    }

    pub(crate) fn weight(&self, member: &str) -> u32 {
        let mut weights = self.object.spec.replicas.weights.iter().flatten();
        weights.find(|one| one.cluster == member).map_or(1, |one| one.weight)
    }

    /// The patches for a template in a member, each with the index of its override. A template that is placed only
    /// as a dependency, or is of an on-demand kind, gets just those that name its kind.
    pub(crate) fn patches(&self, id: &Id, member: &Member, is_dependency: bool) -> Vec<(usize, &str)> {
        let overrides = self.object.spec.overrides.iter().zip(&self.overrides).enumerate();
        let applying = overrides.filter(|(_, (one, (selector, _)))| {
            one.kind.as_ref().map_or(!is_dependency, |kind| id.kind().matches(kind, one.group.as_deref()))
                && (!id.kind().is_on_demand() || one.kind.as_deref() == Some(id.kind().name))
                && allows(&one.name, &id.name)
                && has(&one.clusters, selector, member)
        });
        applying.map(|(at, (_, (_, patch)))| (at, patch.as_str())).collect()
    }

    /// Why the overrides of a template are rejected in a member, if so. The role `edit` may write policies and
    /// workloads, but not Roles, quotas or most custom resources, so the author of such a template has to opt in.
    pub(crate) fn override_error(&self, id: &Id, member: &Member, allows_overrides: bool) -> Option<String> {
        let kind = Some(id.kind()).filter(|kind| kind.needs_grant())?;
        self.patches(id, member, false).into_iter().find_map(|(at, _)| {
            if self.object.spec.overrides[at].group.as_deref().unwrap_or_default() != kind.group {
                return Some(format!(
                    "spec.overrides[{at}].group: must be {} to patch a {}",
                    kind.group, kind.name
                ));
            }
            (!allows_overrides).then(|| {
                format!(
                    "spec.overrides[{at}]: the {kind} lacks the annotation {ALLOW_OVERRIDES_ANNOTATION}=true"
                )
            })
        })
    }

    pub(crate) fn toleration(&self) -> Duration {
        Duration::from_secs(self.object.spec.failover.toleration_seconds.unwrap_or(DEFAULT_SECONDS).into())
    }

    pub(crate) fn stabilization(&self) -> Duration {
        Duration::from_secs(self.object.spec.failover.stabilization_seconds.unwrap_or(DEFAULT_SECONDS).into())
    }
}

/// The policy that places a template: the oldest that selects it, and of those the first by name.
pub(crate) fn winner<'a>(
    policies: &'a [Arc<Policy>],
    id: &Id,
    labels: &BTreeMap<String, String>,
) -> Option<&'a Arc<Policy>> {
    let selecting =
        policies.iter().filter(|policy| !policy.object.is_terminating() && policy.selects(id, labels));
    selecting.min_by_key(|policy| (&policy.object.metadata.creation_timestamp, policy.object.name()))
}

/// Whether Helm keeps a release's record in the object, which is of no use in a member.
pub(crate) fn is_helm_release(id: &Id) -> bool {
    id.kind().is_confidential() && id.name.starts_with("sh.helm.release.v1.")
}

fn allows(wanted: &Option<String>, actual: &str) -> bool {
    wanted.as_ref().is_none_or(|wanted| wanted == actual)
}

fn has(clusters: &Clusters, selector: &Labels, member: &Member) -> bool {
    clusters.names.as_ref().is_none_or(|names| names.contains(&member.name))
        && selector.matches(&member.labels)
}

impl Cached for Policy {
    fn collection() -> Target {
        Target::of::<PlacementPolicy>()
    }

    fn from_json(json: &Raw) -> Result<Self, Error> {
        PlacementPolicy::from_json(json).map(Self::new)
    }

    fn identity(&self) -> Identity<'_> {
        self.object.identity()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kinds::{DEPLOYMENT, Kind, SECRET};

    pub(crate) fn policy(name: &str, year: u32, spec: &Value) -> Arc<Policy> {
        let metadata = json!({"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
        Arc::new(Policy::from_json(&json!({"metadata": metadata, "spec": spec}).to_string().into()).unwrap())
    }

    #[test]
    fn the_oldest_policy_that_selects_a_template_wins() {
        let front = json!({"matchLabels": {"tier": "front"}});
        let policies = [
            policy("all", 2003, &json!({"resources": [{"kind": "Deployment"}]})),
            policy("named", 2001, &json!({"resources": [{"kind": "Deployment", "name": "web"}]})),
            policy("front", 2001, &json!({"resources": [{"kind": "Deployment", "labelSelector": front}]})),
        ];
        for (kind, name, tier, expected) in [
            (DEPLOYMENT, "db", "back", Some("all")),
            (DEPLOYMENT, "web", "back", Some("named")),
            (DEPLOYMENT, "web", "front", Some("front")),
            (SECRET, "web", "front", None),
        ] {
            let labels = [("tier".to_owned(), tier.to_owned())].into();
            let found = winner(&policies, &Id::new(kind, "n", name), &labels);
            assert_eq!(found.map(|policy| policy.object.name()), expected);
        }
    }

    #[test]
    fn a_role_is_patched_only_if_it_is_named_and_opts_in() {
        let (id, member) = (Id::new(Kind::named("Role").unwrap(), "n", "x"), Member::default());
        let group = id.kind().group;
        for (one, allows_overrides, expected) in [
            (json!({}), true, Some(0)),
            (json!({"kind": "*", "group": group}), false, Some(0)),
            (json!({"kind": "Role"}), true, None),
            (json!({"kind": "Role", "group": group}), false, None),
            (json!({"kind": "Role", "group": group}), true, Some(1)),
        ] {
            let policy = policy("p", 2000, &json!({"overrides": [one]}));
            let is_accepted = policy.override_error(&id, &member, allows_overrides).is_none();
            assert_eq!(is_accepted.then(|| policy.patches(&id, &member, false).len()), expected, "{one}");
        }
    }

    #[test]
    fn names_and_labels_of_members_must_both_match() {
        let clusters = json!({"names": ["a", "b"], "labelSelector": {"matchLabels": {"zone": "1"}}});
        let policy = policy("p", 2000, &json!({"clusters": clusters}));
        for (name, zone, expected) in [("a", "1", true), ("b", "2", false), ("c", "1", false)] {
            let labels = [("zone".to_owned(), zone.to_owned())].into();
            assert_eq!(
                policy.targets(&Member { name: name.to_owned(), labels, ..Member::default() }),
                expected
            );
        }
    }

    #[test]
    fn a_selector_that_cannot_be_parsed_is_named() {
        let selector = json!({"matchExpressions": [{"key": "a", "operator": "Near"}]});
        let policy = policy("p", 2000, &json!({"resources": [{"kind": "Job", "labelSelector": selector}]}));
        assert!(policy.error.as_ref().unwrap().starts_with("spec.resources[0].labelSelector: "));
    }
}
