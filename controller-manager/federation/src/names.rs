//! The names that hub, members and manifests agree on.

use k8s_openapi::api::core::v1::Namespace;
use sha2::{Digest, Sha256};

/// With the value `true`, marks a hub's namespace whose objects are templates and do not run there.
pub const TEMPLATES_LABEL: &str = defaults::key::federation::TEMPLATES;
/// Marks a member's namespaces and objects that a hub may write. Its value is the UID of the hub's `kube-system`.
pub const HUB_LABEL: &str = defaults::key::federation::HUB;
/// On a copy, the `Kind/namespace/name` of its template. Labels alone prove nothing: people and operators copy them.
pub(crate) const TEMPLATE_ANNOTATION: &str = defaults::key::federation::TEMPLATE;
/// On a copy, the UID of its template.
pub(crate) const TEMPLATE_UID_ANNOTATION: &str = "federation.windlass.dev/template-uid";
/// On a StatefulSet's copy that has a share of the `partition`, the template's whole one.
pub(crate) const PARTITION_ANNOTATION: &str = "federation.windlass.dev/partition";
/// With the value `true`, marks an object in a template namespace that is meant for the hub and is no template.
pub(crate) const HUB_ONLY_ANNOTATION: &str = defaults::key::federation::HUB_ONLY;
/// With the value `true`, lets policies patch and remove the copies of a granted kind, which their authors may be
/// unable to write.
pub(crate) const ALLOW_OVERRIDES_ANNOTATION: &str = "federation.windlass.dev/allow-overrides";
/// With the value `true`, sends a ResourceQuota or LimitRange to every member that has its namespace, ahead of new
/// copies and whatever the policies say.
pub(crate) const MANDATORY_LIMIT_ANNOTATION: &str = "federation.windlass.dev/mandatory-limit";
/// The scheduling gate that the hub's admission adds to a Pod that is a template.
pub(crate) const TEMPLATE_GATE: &str = defaults::key::federation::TEMPLATE;
/// The condition by which the hub's service proxies know that a Service is a template.
pub(crate) const TEMPLATE_CONDITION: &str = defaults::key::federation::TEMPLATE_CONDITION;
/// The namespace of the members' credentials on the hub, and of the hub's ServiceAccount in a member.
pub(crate) const SYSTEM_NAMESPACE: &str = "windlass-federation";
/// The hub's service account in a member.
pub(crate) const ACCOUNT: &str = "hub";
/// The hub's field manager and user agent.
pub(crate) const MANAGER: &str = "windlass-federation";

/// A hash that is the same in every process and release.
pub(crate) fn stable_hash(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// Whether a namespace has [`TEMPLATES_LABEL`].
pub fn holds_templates(namespace: &Namespace) -> bool {
    let labels = namespace.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(TEMPLATES_LABEL)).is_some_and(|value| value == "true")
}
