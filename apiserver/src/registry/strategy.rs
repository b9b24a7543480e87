//! Each kind's REST strategy (`PrepareForCreate`, graceful deletion, garbage collection policy), beyond the pure rules
//! of its `api::resource::Strategy`, which has `PrepareForUpdate` and validation.

use api::Resource;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::Value;

use super::deletion::{Deletion, Grace, has_finalizers};
use super::{Hook, crd, meta, pods, timestamps};
use crate::clock;
use crate::error::Error;
use crate::request::Request;

/// The behaviour of a kind.
pub(crate) struct Strategy {
    pub(crate) endpoint: Endpoint,
    /// Sets the computed fields of a new object, before validation (upstream's `PrepareForCreate`).
    pub(crate) prepare_for_create: fn(&Request, &mut Value),
    /// Whether objects are their own namespace, and have finalizers in their spec too.
    pub(crate) is_namespace: bool,
    /// The warning for a delete without a propagation policy.
    pub(crate) orphan_warning: Option<&'static str>,
    /// The message for a field selector that the kind does not support.
    pub(crate) unsupported_field: fn(&Resource, &str) -> String,
    /// Whether `spec.selector` is a plain map of labels.
    pub(crate) has_map_selector: bool,
    pub(super) hook: Option<Hook>,
    /// Whether a create keeps the status that the client sends.
    pub(super) creates_with_status: bool,
    /// Rejects a delete or decides it; `None` leaves it to grace period and finalizers.
    pub(super) check_delete: fn(&Resource, &Value, Timestamp) -> Result<Option<Deletion>, Error>,
    pub(super) grace: fn(&Value, &DeleteOptions, Timestamp) -> Option<Grace>,
    pub(super) garbage_collection: GarbageCollection,
    /// Whether a failed delete precondition has the message of upstream's storage layer.
    pub(super) has_storage_preconditions: bool,
}

/// Which handler serves a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Stored,
    Binding,
    ComponentStatus,
    Review(Review),
}

/// A review kind, which is evaluated and not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Review {
    WhoAmI,
    Token,
    Access,
    SelfAccess,
    SelfRules,
}

/// What happens to dependents when a delete names no propagation policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GarbageCollection {
    DeleteDependents,
    OrphanDependents,
    Unsupported,
}

const GENERIC: Strategy = Strategy {
    endpoint: Endpoint::Stored,
    prepare_for_create: prepare,
    is_namespace: false,
    orphan_warning: None,
    unsupported_field,
    has_map_selector: false,
    hook: None,
    creates_with_status: false,
    check_delete: |_, _, _| Ok(None),
    grace: |_, _, _| None,
    garbage_collection: GarbageCollection::DeleteDependents,
    has_storage_preconditions: false,
};

const JOB: Strategy = Strategy {
    prepare_for_create: prepare_job,
    garbage_collection: GarbageCollection::OrphanDependents,
    orphan_warning: Some(
        "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to \
         remove them or set propagationPolicy=Orphan to suppress this warning",
    ),
    unsupported_field: |_, path| format!("field label {path:?} not supported for Job"),
    ..GENERIC
};

/// The strategy of a kind, in any served version.
pub(crate) fn strategy(resource: &Resource) -> Strategy {
    let hooked = |hook| Strategy { hook: Some(hook), ..GENERIC };
    let review = |review| Strategy { endpoint: Endpoint::Review(review), ..GENERIC };
    match resource.builtin_kind() {
        "Binding" => Strategy { endpoint: Endpoint::Binding, ..GENERIC },
        "CertificateSigningRequest" => {
            Strategy { prepare_for_create: prepare_csr, ..hooked(Hook::Timestamps(timestamps::conditions)) }
        }
        "ClusterRole" | "ClusterRoleBinding" | "Role" | "RoleBinding" => hooked(Hook::Escalation),
        "ComponentStatus" => Strategy { endpoint: Endpoint::ComponentStatus, ..GENERIC },
        "CustomResourceDefinition" => {
            Strategy { check_delete: delete_crd, has_storage_preconditions: true, ..GENERIC }
        }
        "DeviceTaintRule" => hooked(Hook::Timestamps(timestamps::rule_taint)),
        "Event" => Strategy { garbage_collection: GarbageCollection::Unsupported, ..GENERIC },
        "FlowSchema" | "PriorityLevelConfiguration" => hooked(Hook::MandatorySpec),
        "Job" => JOB,
        "LimitRange" => Strategy { prepare_for_create: prepare_limit_range, ..GENERIC },
        "LocalSubjectAccessReview" | "SubjectAccessReview" => review(Review::Access),
        "MutatingAdmissionPolicy"
        | "MutatingAdmissionPolicyBinding"
        | "MutatingWebhookConfiguration"
        | "ValidatingAdmissionPolicy"
        | "ValidatingAdmissionPolicyBinding"
        | "ValidatingWebhookConfiguration" => hooked(Hook::AdmissionConfiguration),
        "Namespace" => Strategy {
            is_namespace: true,
            check_delete: delete_namespace,
            has_storage_preconditions: true,
            ..GENERIC
        },
        "Node" => Strategy { creates_with_status: true, ..GENERIC },
        "PersistentVolume" => hooked(Hook::Timestamps(timestamps::phase)),
        "Pod" => Strategy { prepare_for_create: pods::prepare_for_create, grace: pods::grace, ..GENERIC },
        "PriorityClass" => Strategy { check_delete: delete_priority_class, ..GENERIC },
        "ReplicationController" => Strategy {
            garbage_collection: GarbageCollection::OrphanDependents,
            has_map_selector: true,
            ..GENERIC
        },
        "ResourceClaim" | "ResourceClaimTemplate" => hooked(Hook::AdminAccess),
        "ResourceSlice" => Strategy {
            unsupported_field: unsupported_slice_field,
            ..hooked(Hook::Timestamps(timestamps::taints))
        },
        "SelfSubjectAccessReview" => review(Review::SelfAccess),
        "SelfSubjectReview" => review(Review::WhoAmI),
        "SelfSubjectRulesReview" => review(Review::SelfRules),
        "Service" => hooked(Hook::Service),
        "TokenReview" => review(Review::Token),
        _ => GENERIC,
    }
}

/// Whether a kind is an authentication or authorization review (upstream's virtual resources).
pub(crate) fn is_review(resource: &Resource) -> bool {
    matches!(strategy(resource).endpoint, Endpoint::Review(_))
}

pub(super) fn prepare(request: &Request, object: &mut Value) {
    (request.resource.strategy.prepare)("", object, None);
}

/// A Job whose labels default to its template's also gets the generated labels.
fn prepare_job(request: &Request, job: &mut Value) {
    let labels = &job["metadata"]["labels"];
    let shares = request.has_no_labels()
        && !labels.is_null()
        && *labels == job["spec"]["template"]["metadata"]["labels"];
    prepare(request, job);
    if shares {
        job["metadata"]["labels"] = job["spec"]["template"]["metadata"]["labels"].clone();
    }
}

fn prepare_limit_range(request: &Request, range: &mut Value) {
    if meta::text(range, "name").is_empty() {
        meta::of(range).insert("name".to_owned(), uuid::Uuid::new_v4().to_string().into());
    }
    prepare(request, range);
}

/// Sets a CSR's requesting user, overriding the client's values.
fn prepare_csr(request: &Request, csr: &mut Value) {
    if let Some(spec) = csr.get_mut("spec").and_then(Value::as_object_mut) {
        for (field, value) in request.user.fields() {
            match value {
                Some(value) => spec.insert(field.to_owned(), value),
                None => spec.remove(field),
            };
        }
    }
    prepare(request, csr);
}

fn delete_namespace(resource: &Resource, old: &Value, now: Timestamp) -> Result<Option<Deletion>, Error> {
    if !has_finalizers(resource, old) {
        return Ok(None);
    }
    if !old["metadata"]["deletionTimestamp"].is_null() {
        return Ok(Some(Deletion::Pending));
    }
    let mut namespace = old.clone();
    meta::of(&mut namespace).insert("deletionTimestamp".to_owned(), clock::format(now).into());
    namespace["status"]["phase"] = "Terminating".into();
    Ok(Some(Deletion::Mark(namespace)))
}

fn delete_crd(_: &Resource, old: &Value, now: Timestamp) -> Result<Option<Deletion>, Error> {
    Ok(old["metadata"]["deletionTimestamp"].is_null().then(|| {
        let mut marked = old.clone();
        crd::mark_deleted(&mut marked, &clock::format(now));
        Deletion::Mark(marked)
    }))
}

fn delete_priority_class(resource: &Resource, old: &Value, _: Timestamp) -> Result<Option<Deletion>, Error> {
    match meta::text(old, "name") {
        name @ ("system-node-critical" | "system-cluster-critical") => {
            Err(Error::forbidden(resource, name, "this is a system priority class and cannot be deleted"))
        }
        _ => Ok(None),
    }
}

fn unsupported_field(resource: &Resource, path: &str) -> String {
    if resource.selectable_fields.is_empty() && resource.schema.source.is_none() {
        return format!(
            "{path:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        );
    }
    format!("field label not supported: {path}")
}

fn unsupported_slice_field(resource: &Resource, path: &str) -> String {
    format!("field label not supported for {}, Kind=ResourceSlice: {path}", resource.api_version())
}
