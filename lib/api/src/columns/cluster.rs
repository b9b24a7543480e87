//! The cells of nodes, events, autoscalers, RBAC, quotas and other cluster resources.

use serde_json::Value;

use super::age::Clock;
use super::cells::{
    Function, condition, field, is_true, join, join_first, join_with_slash, or_none, size, some_if,
};
use crate::json::JsonExt;

pub(super) fn lookup(name: &str) -> Option<Function> {
    Some(match name {
        "node_status" => |node, _| node_status(node).into(),
        "node_roles" => |labels, _| node_roles(labels).into(),
        "kernel" => |info, _| {
            let version = match field(info, "kernelVersion") {
                "" => "<unknown>",
                version => version,
            };
            match field(info, "architecture") {
                "" => version.into(),
                architecture => format!("{version} ({architecture})").into(),
            }
        },
        "config_entries" => |config, _| (size(&config["data"]) + size(&config["binaryData"])).into(),
        "component_status" => |conditions, _| {
            match condition(conditions, "Healthy") {
                None => "Unknown",
                Some(_) if is_true(conditions, "Healthy") => "Healthy",
                Some(_) => "Unhealthy",
            }
            .into()
        },
        "component_message" => |conditions, _| component_field(conditions, "message").into(),
        "component_error" => |conditions, _| component_field(conditions, "error").into(),
        "autoscaler_targets" => |autoscaler, _| format_hpa_targets(autoscaler).into(),
        "users" => |subjects, _| subjects_of(subjects, "User").into(),
        "groups" => |subjects, _| subjects_of(subjects, "Group").into(),
        "service_accounts" => |subjects, _| subjects_of(subjects, "ServiceAccount").into(),
        "request_status" => |status, _| csr_status(status).into(),
        "true_condition" => |conditions, _| {
            let last = conditions.items().iter().rfind(|condition| condition["status"] == "True");
            last.map(|condition| field(condition, "type")).into()
        },
        "established" => |conditions, _| is_true(conditions, "Established").into(),
        "served_versions" => |versions, _| {
            let label = |version: &Value| {
                format!(
                    "{}{}",
                    field(version, "name"),
                    if version["storage"] == true { "(storage)" } else { "" }
                )
            };
            let mut labels: Vec<_> =
                versions.items().iter().filter(|version| version["served"] == true).map(label).collect();
            labels.sort();
            labels.join(",").into()
        },
        "group_resource" => |resource, _| match field(resource, "group") {
            "" => field(resource, "resource").into(),
            group => format!("{}.{group}", field(resource, "resource")).into(),
        },
        "controller" => |owners, _| match owners.items().iter().find(|owner| owner["controller"] == true) {
            None => Value::Null,
            Some(owner) => {
                let group = field(owner, "apiVersion")
                    .split_once('/')
                    .map_or(String::new(), |(group, _)| format!(".{group}"));
                format!(
                    "{}/{}",
                    format!("{}{group}", field(owner, "kind")).to_lowercase(),
                    field(owner, "name")
                )
                .into()
            }
        },
        "quota_requests" => |status, _| format_quota(status, false).into(),
        "quota_limits" => |status, _| format_quota(status, true).into(),
        "dangling" => {
            |conditions, _| condition(conditions, "Dangling").map(|found| field(found, "status")).into()
        }
        "parameters" => |parameters, _| {
            let group = parameters["apiGroup"].as_str().map_or(String::new(), |group| format!(".{group}"));
            some_if(parameters, format!("{}{group}/{}", field(parameters, "kind"), field(parameters, "name")))
        },
        "policy_parameters" => |reference, _| match (field(reference, "name"), field(reference, "namespace"))
        {
            ("", _) => Value::Null,
            (name, "") => format!("*/{name}").into(),
            (name, namespace) => format!("{namespace}/{name}").into(),
        },
        "device_claim_state" => |claim, _| device_claim_state(claim).into(),
        "available" => |conditions, _| match condition(conditions, "Available") {
            None => Value::Null,
            Some(found) => match (field(found, "status"), field(found, "reason")) {
                (status, reason) if status == "True" || reason.is_empty() => status.into(),
                (status, reason) => format!("{status} ({reason})").into(),
            },
        },
        name => return lookup_event(name),
    })
}

fn node_status(node: &Value) -> String {
    let conditions = &node["status"]["conditions"];
    let status = match condition(conditions, "Ready") {
        None => "Unknown",
        Some(_) if is_true(conditions, "Ready") => "Ready",
        Some(_) => "NotReady",
    };
    let cordoned = node["spec"]["unschedulable"] == true;
    format!("{status}{}", if cordoned { ",SchedulingDisabled" } else { "" })
}

fn node_roles(labels: &Value) -> String {
    let role = |(key, value): (&String, &Value)| match key.strip_prefix("node-role.kubernetes.io/") {
        Some(role) => Some(role.to_owned()),
        None => (key == "kubernetes.io/role").then(|| value.str().to_owned()),
    };
    let mut roles: Vec<_> =
        labels.as_object().into_iter().flatten().filter_map(role).filter(|role| !role.is_empty()).collect();
    roles.sort();
    roles.dedup();
    or_none(roles.join(","))
}

fn component_field<'a>(conditions: &'a Value, name: &str) -> &'a str {
    condition(conditions, "Healthy").map_or("", |found| field(found, name))
}

fn subjects_of(subjects: &Value, kind: &str) -> String {
    let of_kind = subjects.items().iter().filter(|subject| subject["kind"] == kind);
    let name = |subject: &Value| match kind {
        "ServiceAccount" => join_with_slash(subject, "namespace", "name"),
        _ => field(subject, "name").to_owned(),
    };
    of_kind.map(name).collect::<Vec<_>>().join(", ")
}

fn csr_status(status: &Value) -> String {
    let has = |kind: &str| condition(&status["conditions"], kind).is_some();
    let decision = if has("Denied") {
        "Denied"
    } else if has("Approved") {
        "Approved"
    } else {
        "Pending"
    };
    let failed = if has("Failed") { ",Failed" } else { "" };
    let issued = if field(status, "certificate").is_empty() { "" } else { ",Issued" };
    format!("{decision}{failed}{issued}")
}

/// Formats a quota's usage, as `pods: 3/10, requests.cpu: 1/2`: either the `limits.` resources or the others.
fn format_quota(status: &Value, limits: bool) -> String {
    let hard = status["hard"].as_object().into_iter().flatten();
    let mut shown: Vec<_> = hard
        .filter(|(name, _)| name.starts_with("limits.") == limits)
        .map(|(name, hard)| {
            let used = status["used"][name].as_str().unwrap_or("0");
            (name, format!("{name}: {used}/{}", hard.as_str().unwrap_or("0")))
        })
        .collect();
    shown.sort();
    join(shown.iter().map(|(_, text)| text.as_str()), ", ")
}

fn device_claim_state(claim: &Value) -> String {
    let deleted = !claim["metadata"]["deletionTimestamp"].is_null();
    let allocated = !claim["status"]["allocation"].is_null();
    let states = [
        (deleted, "deleted"),
        (!deleted && !allocated, "pending"),
        (allocated, "allocated"),
        (allocated && size(&claim["status"]["reservedFor"]) > 0, "reserved"),
    ];
    join(states.into_iter().filter(|(holds, _)| *holds).map(|(_, state)| state), ",")
}

fn format_hpa_targets(autoscaler: &Value) -> String {
    let (spec, status) = (&autoscaler["spec"], &autoscaler["status"]);
    let percent = |value: &Value| value.as_i64().map(|number| format!("{number}%"));
    // autoscaling/v1 has only a CPU target.
    if let Some(target) = percent(&spec["targetCPUUtilizationPercentage"]) {
        let current = percent(&status["currentCPUUtilizationPercentage"]);
        return format!("cpu: {}/{target}", current.unwrap_or_else(|| "<unknown>".to_owned()));
    }
    let metrics = spec["metrics"].items().iter().enumerate();
    let shown: Vec<_> =
        metrics.map(|(index, metric)| format_metric(metric, &status["currentMetrics"][index])).collect();
    or_none(join_first(&shown, 2, ", "))
}

/// Formats a metric's current and target value, as `cpu: 33%/60%`.
fn format_metric(metric: &Value, status: &Value) -> String {
    let kind = field(metric, "type");
    let source = match kind {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        "External" => "external",
        _ => return "<unknown type>".to_owned(),
    };
    let (desired, current) = (&metric[source]["target"], &status[source]["current"]);
    let amount = |value: &Value, name: &str| value[name].as_str().map(str::to_owned);
    let percent = |value: &Value| value["averageUtilization"].as_i64().map(|number| format!("{number}%"));
    let unknown = || "<unknown>".to_owned();
    let average = amount(desired, "averageValue");
    if matches!(kind, "Resource" | "ContainerResource") {
        let (current, desired) = match average {
            Some(desired) => (amount(current, "averageValue"), desired),
            None => (percent(current), percent(desired).unwrap_or_else(|| "<auto>".to_owned())),
        };
        return format!("{}: {}/{desired}", field(&metric[source], "name"), current.unwrap_or_else(unknown));
    }
    match average {
        Some(desired) => {
            let mark = if kind == "Pods" { "" } else { " (avg)" };
            format!("{}/{desired}{mark}", amount(current, "averageValue").unwrap_or_else(unknown))
        }
        None => {
            let current = amount(current, "value").unwrap_or_else(unknown);
            format!("{current}/{}", amount(desired, "value").unwrap_or_default())
        }
    }
}

/// Looks up an Event's cell function. Each reads the core field name, or else that of `events.k8s.io`.
fn lookup_event(name: &str) -> Option<Function> {
    Some(match name {
        "event_last" => |event, now| last_seen(event, now).into(),
        "event_first" => |event, now| first_seen(event, now).into(),
        "event_count" => |event, _| {
            let count = |value: &Value| value.as_i64().filter(|count| *count != 0);
            match &event["series"] {
                Value::Null => count(either(event, "count", "deprecatedCount")).unwrap_or(1),
                series => count(&series["count"]).unwrap_or(0),
            }
            .into()
        },
        "event_object" => |event, _| {
            let object = either(event, "involvedObject", "regarding");
            let kind = field(object, "kind").to_lowercase();
            match field(object, "name") {
                "" => kind.into(),
                name => format!("{kind}/{name}").into(),
            }
        },
        "event_field" => |event, _| field(either(event, "involvedObject", "regarding"), "fieldPath").into(),
        "event_message" => |event, _| either(event, "message", "note").str().trim().into(),
        "event_source" => |event, _| {
            let source = either(event, "source", "deprecatedSource");
            let component = match field(source, "component") {
                "" => either(event, "reportingComponent", "reportingController").str(),
                component => component,
            };
            match [field(source, "host"), field(event, "reportingInstance")]
                .into_iter()
                .find(|text| !text.is_empty())
            {
                Some(instance) => format!("{component}, {instance}").into(),
                None => component.into(),
            }
        },
        _ => return None,
    })
}

fn either<'a>(event: &'a Value, core: &str, newer: &str) -> &'a Value {
    if event[core].is_null() { &event[newer] } else { &event[core] }
}

fn first_seen(event: &Value, now: Clock) -> String {
    match either(event, "firstTimestamp", "deprecatedFirstTimestamp") {
        Value::Null => now.age(&event["eventTime"]),
        time => now.age(time),
    }
}

fn last_seen(event: &Value, now: Clock) -> String {
    match (&event["series"], either(event, "lastTimestamp", "deprecatedLastTimestamp")) {
        (Value::Null, Value::Null) => first_seen(event, now),
        (Value::Null, time) => now.age(time),
        (series, _) => now.age(&series["lastObservedTime"]),
    }
}
