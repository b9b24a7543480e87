//! The downward API: what a pod may learn about itself.

use std::collections::BTreeMap;

use api::quantity::Quantity;
use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceFieldSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use crate::spec;

/// The downward API's values that are not in the Pod object.
#[derive(Clone, Debug, Default)]
pub(crate) struct DownwardContext {
    /// The pod's IP addresses.
    pub(crate) addresses: Vec<String>,
    /// The node's IP addresses.
    pub(crate) node_addresses: Vec<String>,
    /// The node's allocatable resources, which stand in for missing limits.
    pub(crate) allocatable: BTreeMap<String, Text>,
}

/// Resolves a `fieldPath`, such as `metadata.labels['app']`.
pub(crate) fn field(pod: &Pod, path: &str, downward: &DownwardContext) -> Result<String, String> {
    let meta = &pod.metadata;
    let pod_spec = spec::of(pod);
    if let Some((map, key)) = path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        let values = match map {
            "metadata.annotations" => &meta.annotations,
            "metadata.labels" => &meta.labels,
            _ => return Err(format!("fieldPath {path:?} does not support subscript")),
        };
        return Ok(values.as_ref().and_then(|values| values.get(key)).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => pod.name().to_owned(),
        "metadata.namespace" => pod.namespace().to_owned(),
        "metadata.uid" => pod.uid().to_owned(),
        "metadata.annotations" => format_map(meta.annotations.as_ref()),
        "metadata.labels" => format_map(meta.labels.as_ref()),
        "spec.nodeName" | "spec.host" => pod_spec.node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => pod_spec.service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => downward.node_addresses.first().cloned().unwrap_or_default(),
        "status.hostIPs" => downward.node_addresses.join(","),
        "status.podIP" => downward.addresses.first().cloned().unwrap_or_default(),
        "status.podIPs" => downward.addresses.join(","),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

/// `key="value"` lines in the order of the keys. Readers of these files unquote by Go's rules.
fn format_map(map: Option<&BTreeMap<String, String>>) -> String {
    let lines = map.into_iter().flatten().map(|(key, value)| format!("{key}={}", api::quoted(value)));
    lines.collect::<Vec<_>>().join("\n")
}

/// The value of a container's request or limit, in units of the divisor, rounded up.
pub(crate) fn resource(
    pod: &Pod,
    own: Option<&Container>,
    selector: &ResourceFieldSelector,
    downward: &DownwardContext,
) -> Result<String, String> {
    let named = selector.container_name.as_deref().filter(|name| !name.is_empty());
    let found = named.and_then(|name| spec::find_container(spec::of(pod), name));
    let container = match (named, &found) {
        (None, _) => own,
        (Some(_), Some((_, container))) => Some(container.as_ref()),
        (Some(name), None) => return Err(format!("container {name} not found")),
    };
    let unsupported = || format!("unsupported container resource : {}", selector.resource);
    let (side, name) = selector.resource.split_once('.').ok_or_else(unsupported)?;
    let known = ["cpu", "memory", "ephemeral-storage"].contains(&name) || name.starts_with("hugepages-");
    let resources = container.and_then(|container| container.resources.as_ref());
    let list = match side {
        "limits" if known => resources.and_then(|resources| resources.limits.as_ref()),
        "requests" if known => resources.and_then(|resources| resources.requests.as_ref()),
        _ => return Err(unsupported()),
    };
    let parse = |text: &Text| Quantity::parse(&text.0).unwrap_or_default();
    let mut amount = list.and_then(|list| list.get(name)).map(parse).unwrap_or_default();
    if side == "limits" && amount.is_zero() && !name.starts_with("hugepages-") {
        let of_pod =
            spec::of(pod).resources.as_ref().and_then(|resources| resources.limits.as_ref()?.get(name));
        let mut bounds = of_pod.into_iter().chain(downward.allocatable.get(name)).map(parse);
        amount = bounds.find(|bound| !bound.is_zero()).unwrap_or_default();
    }
    let divisor = selector.divisor.as_ref().map(parse).filter(|divisor| *divisor != Quantity::default());
    let value = if name == "cpu" {
        divide_rounding_up(amount.milli(), divisor.map_or(1000, Quantity::milli))
    } else {
        divide_rounding_up(amount.value(), divisor.map_or(1, Quantity::value))
    };
    Ok(value.to_string())
}

fn divide_rounding_up(amount: i64, divisor: i64) -> i64 {
    let divisor = divisor.max(1);
    amount / divisor + i64::from(amount % divisor > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn field_paths_resolve() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "shop", "uid": "u", "labels": {"b": "2", "a": "say \"hi\""}},
            "spec": {"containers": [], "nodeName": "n1"}}))
        .unwrap();
        let downward = DownwardContext {
            addresses: vec!["10.0.0.1".into(), "fd00::1".into()],
            ..DownwardContext::default()
        };
        let get = |path: &str| field(&pod, path, &downward);
        assert_eq!(get("metadata.labels").unwrap(), "a=\"say \\\"hi\\\"\"\nb=\"2\"");
        assert_eq!(get("metadata.labels['b']").unwrap(), "2");
        assert_eq!(get("metadata.annotations['none']").unwrap(), "");
        assert_eq!(get("status.podIPs").unwrap(), "10.0.0.1,fd00::1");
        assert_eq!(get("spec.host").unwrap(), "n1");
        assert!(get("status.phase").unwrap_err().contains("unsupported fieldPath"));
    }

    #[test]
    fn amounts_are_rounded_up_to_the_divisor() {
        assert_eq!(
            [
                divide_rounding_up(250, 1000),
                divide_rounding_up(2000, 1000),
                divide_rounding_up(1, 0),
                divide_rounding_up(0, 5)
            ],
            [1, 2, 1, 0]
        );
    }

    #[test]
    fn values_are_quoted_as_go_strings() {
        let line = |value: &str| format_map(Some(&[("k".to_owned(), value.to_owned())].into()));
        assert_eq!(
            line("it's\n\t\x07\x1b\0\\\u{a0}\u{e0001}"),
            r#"k="it's\n\t\a\x1b\x00\\\u00a0\U000e0001""#
        );
        assert_eq!(line("ä e\u{301}"), "k=\"ä e\u{301}\"");
    }

    #[test]
    fn a_missing_limit_is_the_pods_or_else_the_nodes() {
        let spec = json!({"resources": {"limits": {"memory": "1Ki"}}, "containers": [{"name": "c"}]});
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let allocatable =
            serde_json::from_value(json!({"cpu": "4", "memory": "8Gi", "hugepages-2Mi": "1Gi"}));
        let downward = DownwardContext { allocatable: allocatable.unwrap(), ..DownwardContext::default() };
        let found = ["limits.memory", "limits.cpu", "limits.hugepages-2Mi", "requests.cpu"].map(|name| {
            let selector = serde_json::from_value(json!({"containerName": "c", "resource": name})).unwrap();
            resource(&pod, None, &selector, &downward).unwrap()
        });
        assert_eq!(found, ["1024", "4", "0", "0"]);
    }
}
