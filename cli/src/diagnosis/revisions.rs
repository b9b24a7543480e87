//! What has changed since a workload last worked, for a failure whose cause is unknown.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::Value;

use super::facts::Facts;
use super::finding::{Cause, Reference};
use super::{owner, references};
use crate::lookup::{Lookup, has_current_template};

const MAX_FIELDS: usize = 10;
const MAX_VALUE_CHARS: usize = 120;
/// An edit of a ConfigMap or a Secret is named for this long.
const RECENT_SECONDS: i64 = 24 * 3600;

/// An earlier template.
struct Revision<'a> {
    number: i64,
    template: &'a Value,
    has_ready_pod: bool,
}

/// The changes to the template and the settings of the pod or workload on the cause's chain, as lines.
pub(super) fn changes(facts: &Facts, cause: &Cause) -> Vec<String> {
    let pod = cause.pod().and_then(|link| facts.get_if_allowed("Pod", &link.namespace, &link.name));
    let workload = match pod {
        Some(pod) => owner::workload(facts, pod).map(|title| (pod.namespace(), title)),
        None => cause
            .chain
            .iter()
            .find(|link| kind_of(&link.to_string()).is_some())
            .map(|link| (&*link.namespace, link.to_string())),
    };

    let mut lines =
        workload.and_then(|(namespace, title)| of_template(facts, namespace, &title)).unwrap_or_default();
    for object in pod.map(|pod| references::settings(facts, pod)).unwrap_or_default() {
        let seconds = facts.since_change(object);
        if seconds < RECENT_SECONDS && seconds < facts.age(object) {
            lines.push(format!("{} was edited {seconds}s ago", Reference::to(object)));
        }
    }
    lines
}

/// The kind of a workload that keeps revisions, given its `KIND/NAME`.
fn kind_of(title: &str) -> Option<&'static str> {
    match title.split_once('/')?.0 {
        "deployment" => Some("Deployment.apps"),
        "statefulset" => Some("StatefulSet.apps"),
        "daemonset" => Some("DaemonSet.apps"),
        _ => None,
    }
}

fn of_template(facts: &Facts, namespace: &str, title: &str) -> Option<Vec<String>> {
    let workload = facts.get_if_allowed(kind_of(title)?, namespace, title.split_once('/')?.1)?;
    let earlier = earlier_revisions(facts, workload);
    let last = earlier.iter().min_by_key(|revision| (!revision.has_ready_pod, Reverse(revision.number)))?;

    let [before, after] = [last.template, workload.at("spec.template")].map(|template| {
        let mut fields = BTreeMap::new();
        flatten(template, String::new(), &mut fields);
        fields.retain(|path, _| !path.ends_with("pod-template-hash") && path != "$patch");
        fields
    });
    let mut paths = Vec::from_iter(
        before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)),
    );
    paths.sort();
    paths.dedup();

    let show = |value: Option<&&Value>| {
        value.map_or("unset".to_owned(), |value| format!("{:.MAX_VALUE_CHARS$}", value.to_string()))
    };
    let state = if last.has_ready_pod { "which works" } else { "the one before" };
    let mut lines = vec![format!("{title} since revision {}, {state}:", last.number)];
    lines.extend(
        paths
            .iter()
            .take(MAX_FIELDS)
            .map(|path| format!("{path}: {} -> {}", show(before.get(*path)), show(after.get(*path)))),
    );
    lines.extend((paths.len() > MAX_FIELDS).then(|| format!("and {} more fields", paths.len() - MAX_FIELDS)));
    (!paths.is_empty()).then_some(lines)
}

fn earlier_revisions<'a>(facts: &'a Facts, workload: &Value) -> Vec<Revision<'a>> {
    if workload["kind"] == "Deployment" {
        let is_current = has_current_template(workload);
        let sets = facts.children("ReplicaSet.apps", workload).unwrap_or_default();
        let revision = |set: &'a Value| Revision {
            number: set.annotation("deployment.kubernetes.io/revision").parse().unwrap_or_default(),
            template: set.at("spec.template"),
            has_ready_pod: set.number("status.readyReplicas") > 0,
        };
        return sets.into_iter().filter(|set| !is_current(set)).map(revision).collect();
    }

    let mut stored = facts.children("ControllerRevision.apps", workload).unwrap_or_default();
    stored.sort_by_key(|revision| revision.number("revision"));
    stored.pop();

    let pods = facts.children("Pod", workload).unwrap_or_default();
    let ready = pods.iter().filter(|pod| pod.is("Ready"));
    let mut hashes = Vec::from_iter(
        ready.filter_map(|pod| pod["metadata"]["labels"]["controller-revision-hash"].as_str()),
    );
    hashes.sort_unstable();
    hashes.dedup();

    let revision = |stored: &'a Value| Revision {
        number: stored.number("revision"),
        template: stored.at("data.spec.template"),
        has_ready_pod: hashes.iter().any(|hash| stored.name().ends_with(hash)),
    };
    stored.into_iter().map(revision).collect()
}

/// Lists the leaves of a template. The items of a list go by their names, and a list without names is one leaf.
fn flatten<'a>(value: &'a Value, path: String, fields: &mut BTreeMap<String, &'a Value>) {
    match value {
        Value::Null => {}
        Value::Object(entries) => {
            for (key, entry) in entries.iter().filter(|(key, _)| *key != "name" || !path.ends_with(']')) {
                flatten(entry, if path.is_empty() { key.clone() } else { format!("{path}.{key}") }, fields);
            }
        }
        Value::Array(items) if items.iter().all(|item| item.has("name")) => {
            for item in items {
                let name = item["mountPath"].as_str().unwrap_or(item.text("name"));
                flatten(item, format!("{path}[{name:.MAX_VALUE_CHARS$}]"), fields);
            }
        }
        _ => _ = fields.insert(path, value),
    }
}
