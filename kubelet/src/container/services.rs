//! The environment variables of Services (`enableServiceLinks`). Upstream: `pkg/kubelet/envvars`.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Object;
use k8s_openapi::api::core::v1::Service;

use super::environment::{Variables, spend_on};
use crate::spec::budget::Budget;

/// Variables by name: those of the namespace's services if `links`, and always those of
/// `kubernetes`, by which clients find the API server.
pub(crate) fn variables(
    services: &[Arc<Service>],
    namespace: &str,
    links: bool,
    budget: &Budget,
) -> Result<Variables, String> {
    let mut chosen = BTreeMap::new();
    for service in services.iter().filter(|service| address(service).is_some()) {
        let is_api = service.namespace() == "default" && service.name() == "kubernetes";
        if is_api {
            chosen.entry(service.name()).or_insert(service);
        }
        if links && service.namespace() == namespace {
            chosen.insert(service.name(), service);
        }
    }
    let variables = chosen.into_values().flat_map(|service| service_variables(service));
    let charged =
        variables.map(|(name, value)| spend_on(budget, name.len() + value.len()).map(|()| (name, value)));
    charged.collect::<Result<_, _>>().map_err(|error| format!("{error}: set enableServiceLinks to false"))
}

fn address(service: &Service) -> Option<&str> {
    let address = service.spec.as_ref()?.cluster_ip.as_deref()?;
    (!address.is_empty() && address != "None").then_some(address)
}

fn env_name(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

fn service_variables(service: &Service) -> Vec<(String, String)> {
    let (Some(address), Some(spec)) = (address(service), &service.spec) else { return Vec::new() };
    let prefix = env_name(service.name());
    let mut variables = vec![(format!("{prefix}_SERVICE_HOST"), address.to_owned())];
    for (index, port) in spec.ports.iter().flatten().enumerate() {
        let number = port.port.to_string();
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        let url = format!("{}://{host}:{number}", protocol.to_lowercase());
        if index == 0 {
            variables.push((format!("{prefix}_SERVICE_PORT"), number.clone()));
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }
        if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            variables.push((format!("{prefix}_SERVICE_PORT_{}", env_name(name)), number.clone()));
        }
        let port_prefix = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());
        variables.push((format!("{port_prefix}_PROTO"), protocol.to_lowercase()));
        variables.push((format!("{port_prefix}_PORT"), number));
        variables.push((format!("{port_prefix}_ADDR"), address.to_owned()));
        variables.push((port_prefix, url));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn service(namespace: &str, name: &str, ip: &str) -> Arc<Service> {
        let ports = json!([{"port": 443, "name": "https"}, {"port": 53, "protocol": "UDP"}]);
        let object = json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"clusterIP": ip, "ports": ports}});
        Arc::new(serde_json::from_value(object).unwrap())
    }

    #[test]
    fn a_container_gets_variables_for_its_namespace_and_the_api_server() {
        let services = [
            service("default", "kubernetes", "10.96.0.1"),
            service("shop", "redis-main", "10.96.0.2"),
            service("shop", "headless", "None"),
            service("other", "db", "10.96.0.3"),
        ];
        let budget = Budget::new("env", 1 << 20);
        assert!(variables(&services, "shop", true, &Budget::new("env", 100)).is_err());
        let variables = variables(&services, "shop", true, &budget).unwrap();
        let get = |name: &str| variables.get(name).map(String::as_str);
        assert_eq!(get("KUBERNETES_SERVICE_HOST"), Some("10.96.0.1"));
        assert_eq!(get("REDIS_MAIN_SERVICE_PORT"), Some("443"));
        assert_eq!(get("REDIS_MAIN_SERVICE_PORT_HTTPS"), Some("443"));
        assert_eq!(get("REDIS_MAIN_PORT"), Some("tcp://10.96.0.2:443"));
        assert_eq!(get("REDIS_MAIN_PORT_53_UDP"), Some("udp://10.96.0.2:53"));
        assert_eq!(get("REDIS_MAIN_PORT_53_UDP_ADDR"), Some("10.96.0.2"));
        assert!(!variables.keys().any(|name| name.starts_with("HEADLESS") || name.starts_with("DB")));
        assert!(
            !super::variables(&services, "shop", false, &budget).unwrap().contains_key("REDIS_MAIN_PORT")
        );
    }
}
