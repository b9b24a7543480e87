//! Validation of pod status updates (upstream's `ValidatePodStatusUpdate`).

use std::collections::{BTreeMap, BTreeSet};

use release::Release;
use serde_json::Value;

use super::compare::index_by;
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain, ip, parse_ip};
use super::{containers, pod_update};
use crate::json::JsonExt;

const CONDITIONS: &[&str] = &["PodScheduled", "Ready", "Initialized"];
const MAX_ID: i64 = i32::MAX as i64;
const MAX_HEALTH_MESSAGE_LENGTH: usize = 1024;
const EPHEMERAL: &str = "ephemeralContainers";
/// Each list of container statuses, with the list of the spec that it describes.
const LISTS: &[(&str, &str)] = &[
    ("containerStatuses", "containers"),
    ("initContainerStatuses", "initContainers"),
    ("ephemeralContainerStatuses", EPHEMERAL),
];

pub(super) fn validate(pod: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    pod_update::validate_annotations(pod, old, errs);
    let (status, spec) = (pod.field("status"), &old["spec"]);
    for condition in status.field("conditions").items() {
        validate_generation(&condition, errs);
        let kind = condition.field_as("type", "Type");
        if !CONDITIONS.contains(&kind.str()) {
            containers::validate_qualified_name(&kind, errs);
        }
    }
    let nominated = status.field("nominatedNodeName");
    if !nominated.is_empty() && *nominated.value != old["status"]["nominatedNodeName"] {
        nominated.may_be(dns_subdomain, errs);
        if !spec["nodeName"].str().is_empty() {
            nominated.forbidden(errs, "may not be set on pods that are already bound to a node");
        }
    }
    validate_generation(&status, errs);
    status.field("qosClass").immutable(&old["status"]["qosClass"], errs);
    for (list, containers) in LISTS {
        validate_state_transitions(&status.field(list), &old["status"][*list], spec, containers, errs);
    }
    validate_claim_statuses(&status.field("resourceClaimStatuses"), &spec["resourceClaims"], errs);
    if status.field("extendedResourceClaimStatus").is_set() {
        validate_extended_claim(&status.field("extendedResourceClaimStatus"), spec, errs);
    }
    validate_ips(&status.field("podIPs"), &old["status"]["podIPs"], errs);
    let hosts = status.field("hostIPs");
    let first = hosts.item(0);
    if !hosts.is_empty() && status.field("hostIP").str() != first.field("ip").str() {
        first.field("ip").invalid(errs, "must be equal to `hostIP`");
    }
    validate_ips(&hosts, &old["status"]["hostIPs"], errs);
    for (list, _) in LISTS {
        status.field(list).items().for_each(|it| validate_user(&it.field("user.linux"), spec, errs));
    }
    for (list, containers) in LISTS {
        let resources: BTreeMap<_, _> = index_by(&spec[*containers], "name")
            .into_iter()
            .map(|(name, it)| (name, Resources::of(it)))
            .collect();
        for container in status.field(list).items() {
            let allocated = container.field("allocatedResourcesStatus");
            if *containers != EPHEMERAL {
                let found = resources.get(container.field("name").str());
                allocated.items().for_each(|it| validate_resource_health(&it, found, errs));
            } else if !allocated.is_empty() {
                allocated.forbidden(errs, "must not be specified in container status");
            }
        }
    }
}

fn validate_generation(of: &FieldCursor, errs: &mut ErrorList) {
    let generation = of.field("observedGeneration");
    if generation.int() < 0 {
        generation.invalid(errs, "must be a non-negative integer");
    }
}

/// A container's requests and claims, indexed for lookups.
struct Resources<'v> {
    requests: &'v Value,
    /// Name and request of each claim.
    claims: BTreeSet<[&'v str; 2]>,
}

impl<'v> Resources<'v> {
    fn of(container: &'v Value) -> Self {
        let claims = container["resources"]["claims"].items().iter();
        let claims = claims.map(|claim| ["name", "request"].map(|key| claim[key].str()));
        Self { requests: &container["resources"]["requests"], claims: claims.collect() }
    }
}

/// A terminated container that will not restart must stay terminated.
fn validate_state_transitions(
    new: &FieldCursor,
    old: &Value,
    spec: &Value,
    containers: &str,
    errs: &mut ErrorList,
) {
    let is_ephemeral = containers == EPHEMERAL;
    let restarts_all = ["containers", "initContainers"]
        .iter()
        .filter_map(|list| spec[*list].as_array())
        .flatten()
        .filter_map(|container| container["restartPolicyRules"].as_array())
        .flatten()
        .any(|rule| rule["action"] == "RestartAllContainers");
    if restarts_all && !is_ephemeral {
        return;
    }
    let (statuses, containers) = (index_by(new.value, "name"), index_by(&spec[containers], "name"));
    for (index, old) in old.items().iter().enumerate() {
        let name = old["name"].str();
        let terminated = &old["state"]["terminated"];
        let runs_again = statuses.get(name).is_some_and(|now| now["state"]["terminated"].is_null());
        let may_run = || {
            containers.get(name).is_some_and(|it| {
                should_restart(it, spec, terminated["exitCode"].as_i64().unwrap_or_default())
            })
        };
        if !terminated.is_null() && runs_again && (is_ephemeral || !may_run()) {
            new.item(index).field("state").forbidden(errs, "may not be transitioned to non-terminated state");
        }
    }
}

/// Whether a container restarts after this exit code: by its rules, its own restart policy, or the pod's.
fn should_restart(container: &Value, spec: &Value, code: i64) -> bool {
    let applies = |rule: &&Value| {
        let codes = &rule["exitCodes"];
        let is_listed = codes["values"].as_array().is_some_and(|all| all.iter().any(|one| *one == code));
        match codes["operator"].as_str() {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            _ => false,
        }
    };
    let rules = container["restartPolicyRules"].as_array();
    if rules.is_some_and(|rules| rules.iter().find(applies).is_some_and(|rule| rule["action"] == "Restart")) {
        return true;
    }
    match container["restartPolicy"].as_str().or(spec["restartPolicy"].as_str()) {
        Some("Never") => false,
        Some("OnFailure") => code != 0,
        _ => true,
    }
}

fn validate_claim_statuses(statuses: &FieldCursor, claims: &Value, errs: &mut ErrorList) {
    let (claims, mut seen) = (index_by(claims, "name"), BTreeSet::new());
    for status in statuses.items() {
        let name = status.field("name");
        if !claims.contains_key(name.str()) {
            name.invalid(errs, "must match the name of an entry in `spec.resourceClaims`");
        }
        name.must_be_unique(&mut seen, errs);
        status.field("resourceClaimName").may_be(dns_subdomain, errs);
    }
}

fn validate_extended_claim(status: &FieldCursor, spec: &Value, errs: &mut ErrorList) {
    let mappings = status.field("requestMappings");
    mappings.required_if_empty(errs, "at least one request mapping is required");
    const KEYS: [&str; 3] = ["containerName", "resourceName", "requestName"];
    let mut seen = BTreeSet::new();
    let [regular, init] = ["containers", "initContainers"].map(|list| index_by(&spec[list], "name"));
    for mapping in mappings.items() {
        let [container, resource, request] = KEYS.map(|key| mapping.field(key));
        let found = regular.get(container.str()).or_else(|| init.get(container.str()));
        match found {
            Some(found) if found["resources"]["requests"][resource.str()].is_null() => {
                let msg = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
                resource.invalid(errs, msg);
            }
            Some(_) => {}
            None => {
                let msg =
                    "must match the name of an entry in spec.initContainers.name or spec.containers.name";
                container.invalid(errs, msg);
            }
        }
        status.field("requestName").with_value(&request.str().into()).may_be(dns_label, errs);
        let key = [&container, &resource, &request].map(|part| part.str());
        if seen.contains(&key) {
            [&container, &resource, &request].iter().for_each(|part| part.duplicate(errs));
        }
        seen.insert(key);
    }
    status.field("resourceClaimName").must_be(dns_subdomain, errs);
}

/// Allows at most one IP of each family. Stored addresses are not validated again.
fn validate_ips(list: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let old = index_by(old, "ip");
    for address in list.items().filter(|address| !old.contains_key(address.field("ip").str())) {
        address.with_value(&address.field("ip").str().into()).may_be(ip, errs);
    }
    if list.len() < 2 {
        return;
    }
    let parsed = |address: &FieldCursor| parse_ip(address.field("ip").str());
    let invalid = list.items().enumerate().find(|(_, address)| parsed(address).is_none());
    if let Some((index, address)) = &invalid {
        let msg = format!("invalid IP[{index}]: {}", address.field("ip").str());
        list.internal(errs, &format!("failed to check for dual stack with error:{msg}"));
    }
    let families = list.items().filter(|address| parsed(address).is_some_and(|ip| ip.is_ipv6())).count();
    if invalid.is_some() || list.len() > 2 || families != 1 {
        list.invalid(errs, "may specify no more than one IP for each IP family");
    }
}

/// Validates the reported user of a container's first process.
fn validate_user(user: &FieldCursor, spec: &Value, errs: &mut ErrorList) {
    if spec["os"]["name"] == "windows" {
        user.forbidden_if_set(errs, "cannot be set for a windows pod");
        return;
    }
    // From 1.37, an image may name any user that the kernel has.
    let max_uid = if Release::V1_37.is_reached() { u32::MAX.into() } else { MAX_ID };
    user.field("uid").within(0, max_uid, errs);
    user.field("gid").within(0, MAX_ID, errs);
    user.field("supplementalGroups").items().for_each(|group| group.within(0, MAX_ID, errs));
}

/// Validates an entry of `allocatedResourcesStatus`. `of` is `None` for a container that the pod lacks.
fn validate_resource_health(resource: &FieldCursor, of: Option<&Resources<'_>>, errs: &mut ErrorList) {
    const CLAIM: &str = "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty";
    let name = resource.field("name");
    if let Some(found) = of {
        if let Some(claim) = name.str().strip_prefix("claim:") {
            let (expected, request) = claim.split_once('/').unwrap_or((claim, ""));
            if !found.claims.contains(&[expected, request]) {
                name.invalid(errs, CLAIM);
            }
        } else if found.requests[name.str()].is_null() {
            name.invalid(errs, "must match one of the container's resource requests");
        }
    }
    let mut seen = BTreeSet::new();
    for device in resource.field("resources").items() {
        let (id, message) = (device.field("resourceID"), device.field("message"));
        device.field("health").must_be_supported(&["Healthy", "Unhealthy", "Unknown"], errs);
        if message.is_set() && message.is_empty() {
            message.required(errs, "must be non-empty if specified");
        } else if message.len() > MAX_HEALTH_MESSAGE_LENGTH {
            message.too_long(errs, MAX_HEALTH_MESSAGE_LENGTH);
        }
        id.must_be_unique(&mut seen, errs);
    }
}
