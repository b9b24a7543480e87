//! Validation of regular, init and ephemeral containers.

use std::collections::BTreeSet;

use serde_json::Value;

use super::compare::index_by;
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, port_name, qualified_name};
use super::pods::PodContext;
use super::volumes::{validate_descending_path, validate_no_backsteps};
use super::{env, probes, resources, security};
use crate::json::JsonExt;

/// The fields that ephemeral containers may not set.
const NOT_EPHEMERAL: &[&str] = &[
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
];
const POLICIES: &[&str] = &["Always", "Never", "OnFailure"];
const SIDECARS_ONLY: &str = "may not be set for init containers without restartPolicy=Always";

pub(super) fn validate_regular(pod: &PodContext<'_>, containers: &FieldCursor, errs: &mut ErrorList) {
    if containers.is_empty() {
        containers.required(errs, "");
        return;
    }
    let mut names = BTreeSet::new();
    for container in containers.items() {
        validate_common(pod, &container, errs);
        validate_unique_name(&container.field("name"), &mut names, errs);
        probes::validate_lifecycle(&container.field("lifecycle"), pod, errs);
        probes::validate_probes(&container, pod, errs);
        validate_restart_rules(&container, false, errs);
    }
    validate_host_ports(containers, errs);
}

pub(super) fn validate_init(pod: &PodContext<'_>, containers: &FieldCursor, errs: &mut ErrorList) {
    let mut names: BTreeSet<_> = pod.spec.value["containers"].items().iter().map(name_of).collect();
    for (index, container) in containers.items().enumerate() {
        validate_common(pod, &container, errs);
        validate_restart_rules(&container, true, errs);
        validate_unique_name(&container.field("name"), &mut names, errs);
        let alone = Value::Array(vec![containers.value[index].clone()]);
        validate_host_ports(&containers.with_value(&alone), errs);
        if container.field("restartPolicy").str() == "Always" {
            probes::validate_lifecycle(&container.field("lifecycle"), pod, errs);
            probes::validate_probes(&container, pod, errs);
            continue;
        }
        for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
            container.field(field).forbidden_if_set(errs, SIDECARS_ONLY);
        }
        for policy in container.field("resizePolicy").items() {
            if policy.field("restartPolicy").str() == "RestartContainer" {
                let msg = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                policy.field("restartPolicy").invalid(errs, msg);
            }
        }
    }
}

pub(super) fn validate_ephemeral(pod: &PodContext<'_>, containers: &FieldCursor, errs: &mut ErrorList) {
    let lists = ["containers", "initContainers"];
    let others: BTreeSet<_> =
        lists.iter().filter_map(|list| pod.spec.value[*list].as_array()).flatten().map(name_of).collect();
    let mut names = others.clone();
    for container in containers.items() {
        validate_common(pod, &container, errs);
        validate_image_whitespace(&container, errs);
        validate_unique_name(&container.field("name"), &mut names, errs);
        let target = container.field("targetContainerName");
        if !target.is_empty() && !others.contains(&target.str()) {
            target.not_found(errs, "");
        }
        for name in NOT_EPHEMERAL {
            let field = container.field(name);
            if field.is_set() && (*name != "resources" || !field.is_empty()) {
                field.forbidden(errs, "cannot be set for an Ephemeral Container");
            }
        }
        for mount in container.field("volumeMounts").items() {
            for field in ["subPath", "subPathExpr"]
                .map(|field| mount.field(field))
                .iter()
                .filter(|field| !field.is_empty())
            {
                field.forbidden(errs, "cannot be set for an Ephemeral Container");
            }
        }
    }
}

fn name_of(container: &Value) -> &str {
    container["name"].str()
}

fn validate_unique_name<'v>(name: &FieldCursor<'v, '_>, names: &mut BTreeSet<&'v str>, errs: &mut ErrorList) {
    if names.contains(&name.str()) {
        name.or_empty().duplicate(errs);
    } else if !name.is_empty() {
        names.insert(name.str());
    }
}

/// Forbids whitespace around the image. Upstream checks this in pods, but not in templates.
pub(super) fn validate_image_whitespace(container: &FieldCursor, errs: &mut ErrorList) {
    let image = container.field("image");
    if image.str().trim() != image.str() {
        image.invalid(errs, "must not have leading or trailing whitespace");
    }
}

fn validate_common(pod: &PodContext<'_>, container: &FieldCursor, errs: &mut ErrorList) {
    container.field("name").must_be(dns_label, errs);
    container.field("image").must_be_set(errs);
    container.field("terminationMessagePolicy").must_be_one_of(&["File", "FallbackToLogsOnError"], errs);
    validate_ports(&container.field("ports"), errs);
    env::validate_env(&container.field("env"), errs);
    env::validate_env_from(&container.field("envFrom"), errs);
    validate_mounts(pod, container, errs);
    validate_volume_devices(pod, container, errs);
    container.field("imagePullPolicy").must_be_one_of(&["Always", "IfNotPresent", "Never"], errs);
    resources::validate_container(&container.field("resources"), &pod.claims, errs);
    validate_resize_policy(pod, &container.field("resizePolicy"), errs);
    security::validate_container(&container.field("securityContext"), pod.host_users, errs);
}

fn validate_ports(ports: &FieldCursor, errs: &mut ErrorList) {
    let mut names = BTreeSet::new();
    for port in ports.items() {
        let name = port.field("name");
        if !name.is_empty() {
            let before = errs.len();
            name.may_be(port_name, errs);
            if errs.len() == before {
                validate_unique_name(&name, &mut names, errs);
            }
        }
        let number = port.field("containerPort");
        if number.int() == 0 {
            number.required(errs, "");
        } else {
            number.within(1, 65535, errs);
        }
        if port.field("hostPort").int() != 0 {
            port.field("hostPort").within(1, 65535, errs);
        }
        port.field("protocol").must_be_one_of(&["SCTP", "TCP", "UDP"], errs);
    }
}

fn validate_host_ports(containers: &FieldCursor, errs: &mut ErrorList) {
    let mut taken = BTreeSet::new();
    for container in containers.items() {
        for port in container.field("ports").items().filter(|port| port.field("hostPort").int() != 0) {
            let (protocol, address) = (port.field("protocol"), port.field("hostIP"));
            let key = format!("{}/{}/{}", protocol.str(), address.str(), port.field("hostPort").int());
            if taken.contains(&key) {
                port.field("hostPort").with_value(&key.as_str().into()).duplicate(errs);
            } else {
                taken.insert(key);
            }
        }
    }
}

fn validate_mounts(pod: &PodContext<'_>, container: &FieldCursor, errs: &mut ErrorList) {
    let [device_names, device_paths] =
        ["name", "devicePath"].map(|key| index_by(&container.value["volumeDevices"], key));
    let mounts = container.field("volumeMounts");
    let mut paths = BTreeSet::new();
    for mount in mounts.items() {
        let (name, path) = (mount.field("name"), mount.field("mountPath"));
        name.must_be_set(errs);
        if !pod.volumes.contains_key(name.str()) {
            name.or_empty().not_found(errs, "");
        }
        path.must_be_set(errs);
        if !paths.insert(path.str()) {
            path.invalid(errs, "must be unique");
        }
        if device_names.contains_key(name.str()) {
            name.invalid(errs, "must not already exist in volumeDevices");
        }
        if device_paths.contains_key(path.str()) {
            path.invalid(errs, "must not already exist as a path in volumeDevices");
        }
        // The paths below omit the index, as upstream's do.
        let bare = mounts.with_value(mount.value);
        if !mount.field("subPath").is_empty() {
            validate_descending_path(&bare.field("subPath"), errs);
        }
        if !mount.field("subPathExpr").is_empty() {
            if !mount.field("subPath").is_empty() {
                mount.field("subPathExpr").invalid(errs, "subPathExpr and subPath are mutually exclusive");
            }
            validate_descending_path(&bare.field("subPathExpr"), errs);
        }
        validate_propagation(container, &bare, errs);
    }
}

fn validate_propagation(container: &FieldCursor, mount: &FieldCursor, errs: &mut ErrorList) {
    let propagation = mount.field("mountPropagation");
    propagation.may_be_one_of(&["Bidirectional", "HostToContainer", "None"], errs);
    if propagation.str() == "Bidirectional" && !container.field("securityContext.privileged").is_true() {
        propagation
            .forbidden(errs, "Bidirectional mount propagation is available only to privileged containers");
    }
    let recursive = mount.field("recursiveReadOnly");
    match recursive.str() {
        "Enabled" | "IfPossible" => {
            if !mount.field("readOnly").is_true() {
                recursive.forbidden(errs, "may only be specified when readOnly is true");
            }
            if !matches!(propagation.str(), "" | "None") {
                recursive
                    .forbidden(errs, "may only be specified when mountPropagation is None or not specified");
            }
        }
        _ => recursive.may_be_one_of(&["Disabled", "Enabled", "IfPossible"], errs),
    }
}

fn validate_volume_devices(pod: &PodContext<'_>, container: &FieldCursor, errs: &mut ErrorList) {
    let [mount_names, mount_paths] =
        ["name", "mountPath"].map(|key| index_by(&container.value["volumeMounts"], key));
    let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
    for device in container.field("volumeDevices").items() {
        let (name, path) = (device.field("name"), device.field("devicePath"));
        name.must_be_set(errs);
        if names.contains(&name.str()) {
            name.invalid(errs, "must be unique");
        }
        match pod.volumes.get(name.str()) {
            None => name.or_empty().not_found(errs, ""),
            Some(volume) if volume["persistentVolumeClaim"].is_null() && volume["ephemeral"].is_null() => {
                let msg =
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                name.invalid(errs, msg);
            }
            Some(_) => {}
        }
        path.must_be_set(errs);
        if paths.contains(&path.str()) {
            path.invalid(errs, "must be unique");
        }
        let mut steps = ErrorList::new();
        validate_no_backsteps(&path, &mut steps);
        if steps.is_empty() {
            paths.insert(path.str());
        } else {
            path.invalid(errs, "can not contain backsteps ('..')");
        }
        if mount_names.contains_key(name.str()) {
            name.invalid(errs, "must not already exist in volumeMounts");
        }
        if mount_paths.contains_key(path.str()) {
            path.invalid(errs, "must not already exist as a path in volumeMounts");
        }
        if !name.is_empty() {
            names.insert(name.str());
        }
    }
}

fn validate_resize_policy(pod: &PodContext<'_>, policies: &FieldCursor, errs: &mut ErrorList) {
    let mut resources = BTreeSet::new();
    for (index, policy) in policies.value.items().iter().enumerate() {
        // The path omits the index, as upstream's does.
        let resource = policies.with_value(&policy["resourceName"]);
        if !resources.insert(resource.str()) {
            policies.item(index).with_value(resource.value).duplicate(errs);
        }
        resource.must_be_one_of(&["cpu", "memory"], errs);
        let restart = policies.with_value(&policy["restartPolicy"]);
        restart.must_be_one_of(&["NotRequired", "RestartContainer"], errs);
        if pod.spec.value["restartPolicy"] == "Never" && restart.str() != "NotRequired" {
            restart.invalid(errs, "must be 'NotRequired' when pod `restartPolicy` is 'Never'");
        }
    }
}

/// Validates the container's `restartPolicy` and `restartPolicyRules` (KEP-5307).
fn validate_restart_rules(container: &FieldCursor, is_init: bool, errs: &mut ErrorList) {
    let (policy, rules) = (container.field("restartPolicy"), container.field("restartPolicyRules"));
    if !policy.is_set() && !rules.is_empty() {
        policy.required(errs, "must specify restartPolicy when restart rules are used");
        if is_init {
            return;
        }
    }
    policy.may_be_one_of(POLICIES, errs);
    rules.max_items(20, errs);
    for rule in rules.items() {
        rule.field("action").must_be_supported(&["Restart", "RestartAllContainers"], errs);
        let codes = rule.field("exitCodes");
        if !codes.is_set() {
            codes.required(errs, "must be specified");
            continue;
        }
        codes.field("operator").must_be_supported(&["In", "NotIn"], errs);
        codes.field("values").max_items(255, errs);
    }
}

/// Validates a condition type or gate name, treating an absent one as empty.
pub(super) fn validate_qualified_name(name: &FieldCursor, errs: &mut ErrorList) {
    name.or_empty().may_be(qualified_name, errs);
}
