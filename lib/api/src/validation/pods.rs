//! Validation of Pods and pod templates (upstream's `ValidatePodSpec` and its callers).

use std::collections::BTreeSet;

use serde_json::Value;

use super::compare::index_by;
use super::field::{ErrorList, FieldCursor, add};
use super::formats::{dns_label, dns_subdomain, dns_subdomain_with_underscore, ip, qualified_name};
use super::volumes::{self, Volumes};
use super::{
    containers, metadata, pod_os, pod_resize, pod_status, pod_update, profiles, resources, scheduling,
    security,
};
use crate::json::JsonExt;
use crate::pod::MIRROR_ANNOTATION;
use crate::{Cause, FieldError};

const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";

/// The context that the rules for a pod's containers need.
pub(super) struct PodContext<'a> {
    pub(super) spec: FieldCursor<'a, 'a>,
    pub(super) volumes: Volumes<'a>,
    /// Names in `resourceClaims`.
    pub(super) claims: BTreeSet<&'a str>,
    pub(super) grace_period: Option<i64>,
    pub(super) host_users: bool,
}

/// Validates a create or update of a pod or of one of its subresources.
pub(crate) fn validate_pod(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let pod = FieldCursor::root(new);
    match (old, subresource) {
        (None, _) => {
            validate_metadata_and_spec(&pod, errs);
            let spec = pod.field("spec");
            if !spec.field("ephemeralContainers").is_empty() {
                spec.field("ephemeralContainers").forbidden(errs, "cannot be set on create");
            }
            if !spec.field("nodeName").is_empty() && !spec.field("schedulingGates").is_empty() {
                spec.field("nodeName")
                    .forbidden(errs, "cannot be set until all schedulingGates have been cleared");
            }
            profiles::validate_agreement(&pod, &spec, errs);
        }
        (Some(old), "") => {
            metadata::validate_update(&pod, old, errs);
            validate_metadata_and_spec(&pod, errs);
            pod_update::validate_spec(&pod, old, errs);
        }
        (Some(old), "status") => {
            metadata::validate_update(&pod, old, errs);
            pod_status::validate(&pod, old, errs);
        }
        (Some(old), "ephemeralcontainers") => {
            metadata::validate_update(&pod, old, errs);
            validate_metadata_and_spec(&pod, errs);
            pod_update::validate_ephemeral_containers(&pod, old, errs);
        }
        (Some(old), "resize") => {
            metadata::validate_update(&pod, old, errs);
            validate_metadata_and_spec(&pod, errs);
            pod_resize::validate(&pod, old, errs);
        }
        _ => {}
    }
}

/// Validates the metadata and spec of a Pod, with the rules that do not apply to templates.
fn validate_metadata_and_spec(pod: &FieldCursor, errs: &mut ErrorList) {
    metadata::validate(pod, dns_subdomain, errs);
    let (annotations, spec) = (pod.field("metadata.annotations"), pod.field("spec"));
    validate_annotations(&annotations, &spec, errs);
    validate_spec(&spec, Some(&pod.value["metadata"]), errs);
    if spec.field("serviceAccountName").is_empty() {
        for volume in spec.field("volumes").items() {
            for source in volume.field("projected.sources").items() {
                if source.field("serviceAccountToken").is_set() {
                    let msg = "must not be specified when serviceAccountName is not set";
                    source.field("serviceAccountToken").forbidden(errs, msg);
                }
            }
        }
    }
    for list in ["containers", "initContainers"] {
        spec.field(list)
            .items()
            .for_each(|container| containers::validate_image_whitespace(&container, errs));
    }
}

pub(super) fn validate_template(template: &FieldCursor, errs: &mut ErrorList) {
    let spec = template.field("spec");
    validate_template_metadata(template, errs);
    validate_spec(&spec, None, errs);
    profiles::validate_agreement(template, &spec, errs);
    if !spec.field("ephemeralContainers").is_empty() {
        spec.field("ephemeralContainers").forbidden(errs, "ephemeral containers not allowed in pod template");
    }
}

/// Requires the `reference` of each image volume in a workload's template, unless the stored one lacks one already.
pub(super) fn validate_template_images(kind: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let path = match kind {
        "CronJob" => "spec.jobTemplate.spec.template.spec.volumes",
        "PodTemplate" => "template.spec.volumes",
        "DaemonSet" | "Deployment" | "Job" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            "spec.template.spec.volumes"
        }
        _ => return,
    };
    let lacks_reference =
        |volume: &FieldCursor| volume.field("image").is_set() && volume.field("image.reference").is_empty();
    if old
        .is_some_and(|old| FieldCursor::root(old).field(path).items().any(|volume| lacks_reference(&volume)))
    {
        return;
    }

    for volume in FieldCursor::root(new).field(path).items().filter(lacks_reference) {
        volume.field("image.reference").required(errs, "");
    }
}

pub(super) fn validate_template_metadata(template: &FieldCursor, errs: &mut ErrorList) {
    let annotations = template.field_as("metadata.annotations", "annotations");
    metadata::validate_labels(&template.field_as("metadata.labels", "labels"), errs);
    metadata::validate_annotations(&annotations, errs);
    validate_annotations(&annotations, &template.field("spec"), errs);
}

/// Validates the well-known pod annotations.
pub(super) fn validate_annotations(annotations: &FieldCursor, spec: &FieldCursor, errs: &mut ErrorList) {
    let mirror = annotations.key(MIRROR_ANNOTATION);
    if mirror.is_set() && spec.field("nodeName").is_empty() {
        mirror.invalid(errs, "must set spec.nodeName if mirror pod annotation is set");
    }
    let tolerations = annotations.member(TOLERATIONS);
    if !tolerations.is_empty() {
        match crate::decode::document(tolerations.str().as_bytes()) {
            Ok(list) => scheduling::validate_tolerations(&tolerations.with_value(&list.object), errs),
            Err(msg) => annotations.with_value(&TOLERATIONS.into()).invalid(errs, &msg.to_string()),
        }
    }
    let cost = annotations.key("controller.kubernetes.io/pod-deletion-cost");
    if cost.is_set() && !is_int32(cost.str()) {
        cost.invalid(errs, "must be a 32bit integer");
    }
    profiles::validate_annotations(annotations, spec, errs);
}

/// Whether a string is an `int32` without a leading zero or plus sign.
fn is_int32(text: &str) -> bool {
    text.parse::<i32>().is_ok_and(|number| number.to_string() == text)
}

/// The lists of containers, in the order in which upstream visits them.
pub(super) fn container_lists<'v, 's>(spec: &'s FieldCursor<'v, '_>) -> [FieldCursor<'v, 's>; 3] {
    ["initContainers", "containers", "ephemeralContainers"].map(|list| spec.field(list))
}

/// Validates a `PodSpec`. `pod_metadata` is `None` in a template.
pub(super) fn validate_spec(spec: &FieldCursor, pod_metadata: Option<&Value>, errs: &mut ErrorList) {
    let grace_period = spec.field("terminationGracePeriodSeconds");
    grace_period.required_if_unset(errs, "");
    let claims = spec.value["resourceClaims"].items().iter();
    let listed = spec.field("volumes");
    let pod = PodContext {
        spec: *spec,
        volumes: volumes::validate_volumes(&listed, pod_metadata, errs),
        claims: claims.filter_map(|claim| claim["name"].as_str()).filter(|name| !name.is_empty()).collect(),
        grace_period: grace_period.value.as_i64(),
        host_users: spec.field("hostUsers").value != &Value::Bool(false),
    };
    if pod_metadata.is_some_and(|pod_metadata| !pod_metadata["annotations"][MIRROR_ANNOTATION].is_null()) {
        for _ in spec.field("resourceClaims").items() {
            let msg = "static pods do not support resource claims";
            add(errs, || FieldError::new(Cause::Forbidden, "", None, msg));
        }
    } else {
        validate_resource_claims(&spec.field("resourceClaims"), errs);
    }
    containers::validate_regular(&pod, &spec.field("containers"), errs);
    containers::validate_init(&pod, &spec.field("initContainers"), errs);
    containers::validate_ephemeral(&pod, &spec.field("ephemeralContainers"), errs);
    resources::validate_pod(spec, &pod.claims, errs);
    if spec.field("hostNetwork").is_true() {
        validate_host_network(spec, pod_metadata.is_some(), errs);
    }
    spec.field("restartPolicy").must_be_one_of(&["Always", "OnFailure", "Never"], errs);
    let dns = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    spec.field("dnsPolicy").must_be_one_of(&dns, errs);
    metadata::validate_labels(&spec.field("nodeSelector"), errs);
    security::validate_pod(&spec.field("securityContext"), spec, errs);
    scheduling::validate_affinity(&spec.field("affinity"), errs);
    validate_dns_config(spec, errs);
    for gate in spec.field("readinessGates").items() {
        containers::validate_qualified_name(&gate.field("conditionType"), errs);
    }
    validate_scheduling_gates(&spec.field("schedulingGates"), errs);
    scheduling::validate_topology_spread(&spec.field("topologySpreadConstraints"), errs);
    pod_os::validate_host_processes(spec, errs);
    validate_host_users(&pod, errs);
    validate_hostname_override(spec, errs);
    validate_other_fields(spec, errs);
}

fn validate_other_fields(spec: &FieldCursor, errs: &mut ErrorList) {
    let named = |field: &str, format, errs: &mut ErrorList| {
        spec.field(field).may_be_empty_or(format, errs);
    };
    named("serviceAccountName", dns_subdomain, errs);
    named("nodeName", dns_subdomain, errs);
    spec.field("activeDeadlineSeconds").within(1, i64::from(i32::MAX), errs);
    named("hostname", dns_label, errs);
    named("subdomain", dns_label, errs);
    scheduling::validate_tolerations(&spec.field("tolerations"), errs);
    for alias in spec.field("hostAliases").items() {
        alias.field("ip").or_empty().may_be(ip, errs);
        alias.field("hostnames").items().for_each(|name| name.may_be(dns_subdomain, errs));
    }
    named("priorityClassName", dns_subdomain, errs);
    spec.field("runtimeClassName").may_be(dns_subdomain, errs);
    if spec.field("preemptionPolicy").is_set() {
        spec.field("preemptionPolicy").must_be_one_of(&["PreemptLowerPriority", "Never"], errs);
    }
    resources::validate_overhead(&spec.field("overhead"), &spec.value["overhead"], errs);
    pod_os::validate_os(spec, errs);
    validate_file_keys(spec, errs);
}

fn validate_resource_claims(claims: &FieldCursor, errs: &mut ErrorList) {
    let mut names = BTreeSet::new();
    for claim in claims.items() {
        let name = claim.field("name");
        if name.must_be_set(errs) {
            if names.contains(&name.str()) {
                name.duplicate(errs);
            } else {
                name.may_be(dns_label, errs);
                names.insert(name.str());
            }
        }
        let (by_name, by_template) =
            (claim.field("resourceClaimName"), claim.field("resourceClaimTemplateName"));
        match (by_name.is_set(), by_template.is_set()) {
            (true, true) => {
                claim.invalid(
                    errs,
                    "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
                );
            }
            (false, false) => {
                claim.invalid(errs, "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`");
            }
            _ => {}
        }
        by_name.may_be(dns_subdomain, errs);
        by_template.may_be(dns_subdomain, errs);
    }
}

/// With `hostNetwork`, each `hostPort` must equal its `containerPort`.
fn validate_host_network(spec: &FieldCursor, is_pod: bool, errs: &mut ErrorList) {
    for container in spec.field("containers").items() {
        for port in container.field("ports").items() {
            let (host_port, container_port) = (port.field("hostPort"), port.field("containerPort").int());
            if (is_pod || host_port.int() != 0) && host_port.int() != container_port {
                let msg = "must match `containerPort` when `hostNetwork` is true";
                host_port.or_zero().invalid(errs, msg);
            }
        }
    }
}

fn validate_dns_config(spec: &FieldCursor, errs: &mut ErrorList) {
    let config = spec.field("dnsConfig");
    let (servers, searches) = (config.field("nameservers"), config.field("searches"));
    if spec.field("dnsPolicy").str() == "None" {
        if !config.is_set() {
            config.required(errs, "must provide `dnsConfig` when `dnsPolicy` is None");
            return;
        }
        if servers.is_empty() {
            servers.required(errs, "must provide at least one DNS nameserver when `dnsPolicy` is None");
            return;
        }
    }
    if servers.len() > 3 {
        servers.invalid(errs, "must not have more than 3 nameservers");
    }
    servers.items().for_each(|server| server.may_be(ip, errs));
    if searches.len() > 32 {
        searches.invalid(errs, "must not have more than 32 search paths");
    }
    if searches.strs().map(|text| text.len() + 1).sum::<usize>() > 2049 {
        searches
            .invalid(errs, "must not have more than 2048 characters (including spaces) in the search list");
    }
    for search in searches.items().filter(|search| search.str() != ".") {
        let name = search.str().strip_suffix('.').unwrap_or(search.str());
        search.with_value(&name.into()).may_be(dns_subdomain_with_underscore, errs);
    }
    for option in config.field("options").items().filter(|option| option.field("name").is_empty()) {
        option.required(errs, "must not be empty");
    }
}

fn validate_scheduling_gates(gates: &FieldCursor, errs: &mut ErrorList) {
    let mut names = BTreeSet::new();
    for gate in gates.items() {
        let name = gate.value["name"].str();
        let bad_value = Value::from(name);
        gate.with_value(&bad_value).may_be(qualified_name, errs);
        if !names.insert(name) {
            gate.with_value(&bad_value).duplicate(errs);
        }
    }
}

/// A pod in a user namespace cannot use the host's other namespaces or volume devices.
fn validate_host_users(pod: &PodContext<'_>, errs: &mut ErrorList) {
    if pod.host_users {
        return;
    }
    for (field, path_name) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
    {
        if pod.spec.field(field).is_true() {
            pod.spec.field_as(field, path_name).forbidden(errs, "when `hostUsers` is false");
        }
    }
    for container in container_lists(&pod.spec).iter().flat_map(FieldCursor::items) {
        if !container.field("volumeDevices").is_empty() {
            container.field("volumeDevices").forbidden(errs, "when `hostUsers` is false");
        }
    }
}

fn validate_hostname_override(spec: &FieldCursor, errs: &mut ErrorList) {
    let name = spec.field("hostnameOverride");
    if !name.is_set() {
        return;
    }
    for field in ["setHostnameAsFQDN", "hostNetwork"] {
        if spec.field(field).is_true() {
            name.forbidden(errs, &format!("may not be specified when {field} is true"));
        }
    }
    name.max_length(64, errs);
    name.may_be(dns_subdomain, errs);
}

/// The volume of a `fileKeyRef` must be an `emptyDir` (KEP-3721).
fn validate_file_keys(spec: &FieldCursor, errs: &mut ErrorList) {
    let volumes = index_by(&spec.value["volumes"], "name");
    for container in container_lists(spec).iter().flat_map(FieldCursor::items) {
        for variable in container.field("env").items() {
            let name = variable.field("valueFrom.fileKeyRef.volumeName");
            if !variable.field("valueFrom.fileKeyRef").is_set() {
                continue;
            }
            match volumes.get(name.str()) {
                None => name.not_found(errs, ""),
                Some(volume) if volume["emptyDir"].is_null() => {
                    name.invalid(errs, "referenced volume must be of type emptyDir");
                }
                Some(_) => {}
            }
        }
    }
}

/// Validates the template of a controller whose pods must always restart and have no deadline.
pub(super) fn validate_running_template(template: &FieldCursor, owner: &str, errs: &mut ErrorList) {
    validate_template(template, errs);
    validate_runs_forever(template, owner, errs);
}

pub(super) fn validate_runs_forever(template: &FieldCursor, owner: &str, errs: &mut ErrorList) {
    let policy = template.field("spec.restartPolicy");
    if policy.str() != "Always" {
        policy.not_supported(errs, &["Always"]);
    }
    if template.field("spec.activeDeadlineSeconds").is_set() {
        let msg = format!("activeDeadlineSeconds in {owner} is not Supported");
        template.field("spec.activeDeadlineSeconds").forbidden(errs, &msg);
    }
}
