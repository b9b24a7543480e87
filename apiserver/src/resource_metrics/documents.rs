//! The objects, tables and discovery documents of the group.

use std::collections::BTreeMap;

use api::quantity::{Notation, Quantity, canonical};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;

use super::GROUP;
use super::usage::{Measurement, Usage};

const VERBS: [&str; 2] = ["get", "list"];

/// The kind of object that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Node,
    Pod,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Node, Self::Pod];

    /// The resource, in this group and in the core group.
    pub(crate) fn plural(self) -> &'static str {
        match self {
            Self::Node => "nodes",
            Self::Pod => "pods",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Node => "NodeMetrics",
            Self::Pod => "PodMetrics",
        }
    }
}

/// The discovery document at `/apis/metrics.k8s.io/VERSION`.
pub(crate) fn resource_list(version: &str) -> Value {
    let resources = Kind::ALL.map(|kind| {
        json!({"name": kind.plural(), "singularName": "", "namespaced": kind == Kind::Pod, "kind": kind.name(), "verbs": VERBS})
    });
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(version), "resources": resources})
}

/// The version's part of the aggregated discovery document.
pub(crate) fn aggregated(version: &str) -> Value {
    let resources = Kind::ALL.map(|kind| {
        json!({
            "resource": kind.plural(), "singularResource": "", "verbs": VERBS,
            "responseKind": {"group": GROUP, "version": version, "kind": kind.name()},
            "scope": if kind == Kind::Pod { "Namespaced" } else { "Cluster" },
        })
    });
    json!({"version": version, "resources": resources, "freshness": "Current"})
}

/// The metrics of the object with that namespace and name, without kind and apiVersion, if it is measured.
pub(super) fn item(
    kind: Kind,
    (namespace, name): (&str, &str),
    labels: &BTreeMap<String, String>,
    usage: &Usage,
    now: Timestamp,
) -> Option<Value> {
    let mut item = json!({"metadata": {"name": name, "creationTimestamp": rfc3339(now.as_second())?}});
    if !labels.is_empty() {
        item["metadata"]["labels"] = json!(labels);
    }
    let oldest = if kind == Kind::Node {
        let node = usage.node()?;
        item["usage"] = amounts(&node)?;
        node
    } else {
        let containers = usage.pod(namespace, name)?;
        let entry = |(name, one): &(&str, Measurement)| Some(json!({"name": name, "usage": amounts(one)?}));
        item["metadata"]["namespace"] = namespace.into();
        item["containers"] = containers.iter().map(entry).collect::<Option<Value>>()?;
        containers.into_iter().map(|(_, one)| one).min_by(|a, b| a.time.total_cmp(&b.time))?
    };
    item["timestamp"] = rfc3339(oldest.time as i64)?.into();
    let window = Duration::from_millis((oldest.window * 1e3).round() as u64);
    item["window"] = api::duration::format(window).into();
    Some(item)
}

/// Adds kind and apiVersion to an item.
pub(crate) fn object(kind: Kind, version: &str, mut item: Value) -> Value {
    item["kind"] = kind.name().into();
    item["apiVersion"] = api_version(version).into();
    item
}

pub(crate) fn list(kind: Kind, version: &str, items: Vec<Value>) -> Value {
    let mut list =
        json!({"kind": format!("{}List", kind.name()), "apiVersion": api_version(version), "metadata": {}});
    list["items"] = items.into();
    list
}

/// Gives the window the form that protobuf has for durations: a message with nanoseconds.
pub(crate) fn for_protobuf(mut item: Value) -> Value {
    let window = item["window"].as_str().and_then(api::duration::parse_unsigned);
    item["window"] = json!({"duration": window.and_then(|window| i64::try_from(window.as_nanos()).ok())});
    item
}

/// The columns of a table.
pub(crate) fn columns() -> Value {
    let column = |(name, format, description): (&str, &str, &str)| json!({"name": name, "type": "string", "format": format, "description": description, "priority": 0});
    let columns = [
        ("Name", "name", "The node or pod."),
        ("cpu", "quantity", "Cores in use, on average over the window."),
        ("memory", "quantity", "The working set."),
        ("Window", "duration", "The time over which CPU was measured."),
    ];
    columns.into_iter().map(column).collect()
}

/// An item's table cells; a pod's are the sums of its containers.
pub(crate) fn cells(item: &Value) -> Value {
    let parts = item["containers"].as_array().map_or(std::slice::from_ref(item), Vec::as_slice);
    let sum = |resource: &str, notation| {
        let amounts = parts.iter().filter_map(|part| Quantity::parse(part["usage"][resource].as_str()?).ok());
        amounts.fold(Quantity::default(), |sum, amount| sum + amount).text(notation)
    };
    let (cpu, memory) = (sum("cpu", Notation::Decimal), sum("memory", Notation::Binary));
    json!([item["metadata"]["name"], cpu, memory, item["window"]])
}

fn api_version(version: &str) -> String {
    format!("{GROUP}/{version}")
}

fn amounts(measurement: &Measurement) -> Option<Value> {
    let cpu = canonical(&format!("{}n", (measurement.cores * 1e9).round() as i64)).ok()?;
    Some(json!({"cpu": cpu, "memory": Quantity::from_value(measurement.bytes as i64).text(Notation::Binary)}))
}

fn rfc3339(second: i64) -> Option<String> {
    Timestamp::from_second(second).ok().map(|time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::scrape::parse;
    use super::*;

    fn pod() -> Value {
        let container = |name: &str, cpu: f64| {
            let labels = format!("{{container=\"{name}\",namespace=\"n\",pod=\"p\"}}");
            format!(
                "container_cpu_usage_seconds_total{labels} {cpu} 1062500\n\
                 container_memory_working_set_bytes{labels} 524288\ncontainer_start_time_seconds{labels} 1000\n"
            )
        };
        let usage = Usage::default().after(parse(&(container("a", 62.5) + &container("b", 0.125)), 0.0));
        let labels = [("app".to_owned(), "web".to_owned())].into();
        assert_eq!(item(Kind::Node, ("", "node"), &labels, &usage, Timestamp::UNIX_EPOCH), None);
        item(Kind::Pod, ("n", "p"), &labels, &usage, Timestamp::UNIX_EPOCH).unwrap()
    }

    #[test]
    fn a_pod_has_metrics_servers_shape() {
        let expected = json!({
            "metadata": {"name": "p", "namespace": "n", "labels": {"app": "web"}, "creationTimestamp": "1970-01-01T00:00:00Z"},
            "timestamp": "1970-01-01T00:17:42Z", "window": "1m2.5s",
            "containers": [
                {"name": "a", "usage": {"cpu": "1", "memory": "512Ki"}},
                {"name": "b", "usage": {"cpu": "2m", "memory": "512Ki"}},
            ],
        });
        assert_eq!(pod(), expected);
        assert_eq!(cells(&pod()), json!(["p", "1002m", "1Mi", "1m2.5s"]));
    }

    #[test]
    fn protobuf_has_the_field_numbers_of_upstreams_messages() {
        let schema = api::schema::builtin(GROUP, "v1beta1", "PodMetrics").unwrap();
        let mut item = json!({"window": "1s", "containers": [{"name": "a", "usage": {"cpu": "1"}}]});
        item = for_protobuf(object(Kind::Pod, "v1beta1", item));
        let encoded = api::protobuf::encode(&item, &schema);
        let window = b"\x1a\x06\x08\x80\x94\xeb\xdc\x03";
        let container = b"\x22\x0f\x0a\x01a\x12\x0a\x0a\x03cpu\x12\x03\x0a\x011";
        assert!(
            api::protobuf::open(&encoded).unwrap().raw.ends_with(&[&window[..], &container[..]].concat())
        );
    }
}
