//! A pod's resolver configuration. Upstream: `GetPodDNS`.

mod resolv_conf;

use std::collections::HashSet;
use std::path::Path;

use client::Object;
use k8s_openapi::api::core::v1::{Pod, PodSpec};

use crate::cri::message::DnsConfig;
use crate::settings::{NO_RESOLV_CONF, RESOLV_CONF, Settings};
use crate::spec;

/// The resolver's limits, as upstream applies them.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCH_DOMAINS: usize = 32;
const MAX_SEARCH_LINE_BYTES: usize = 2048;
/// systemd-resolved's listeners on the host's loopback, which a pod cannot reach.
const RESOLVED_STUBS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];
/// The servers that systemd-resolved forwards to.
const RESOLVED_UPLINKS: &str = "/run/systemd/resolve/resolv.conf";

/// Returns the pod's DNS configuration, and upstream's warnings about entries that were dropped.
pub(crate) fn config(pod: &Pod, settings: &Settings) -> (DnsConfig, Vec<String>) {
    let pod_spec = spec::of(pod);
    let of_node = || {
        let is_default = settings.resolv_conf == Path::new(RESOLV_CONF);
        node_config(&settings.resolv_conf, is_default.then_some(Path::new(RESOLVED_UPLINKS)))
    };
    let mut config = if pod_spec.dns_policy.as_deref() == Some("None") {
        DnsConfig::default()
    } else if wants_cluster_dns(pod_spec) && !settings.cluster_dns.is_empty() {
        let domain = &settings.cluster_domain;
        let own = [format!("{}.svc.{domain}", pod.namespace()), format!("svc.{domain}"), domain.clone()];
        DnsConfig {
            servers: settings.cluster_dns.iter().map(ToString::to_string).collect(),
            searches: own.into_iter().chain(of_node().searches).collect(),
            options: vec!["ndots:5".to_owned()],
        }
    } else if settings.resolv_conf == Path::new(NO_RESOLV_CONF) {
        // A resolver's own defaults. For an empty configuration the runtime would copy the host's file.
        DnsConfig {
            servers: vec!["127.0.0.1".to_owned()],
            searches: vec![".".to_owned()],
            options: Vec::new(),
        }
    } else {
        of_node()
    };
    if let Some(more) = &pod_spec.dns_config {
        config.servers.extend(more.nameservers.iter().flatten().cloned());
        config.searches.extend(more.searches.iter().flatten().cloned());
        for option in more.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            let value = option.value.as_deref().filter(|value| !value.is_empty());
            config.options.push(value.map_or(name.clone(), |value| format!("{name}:{value}")));
        }
    }
    resolv_conf::keep_last_options(&mut config.options);
    let warnings = apply_limits(&mut config);
    (config, warnings)
}

/// Whether the pod's `dnsPolicy` asks for the cluster's DNS server.
pub(crate) fn wants_cluster_dns(pod_spec: &PodSpec) -> bool {
    let policy = pod_spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    policy == "ClusterFirstWithHostNet" || (policy == "ClusterFirst" && !spec::on_host_network(pod_spec))
}

/// Removes duplicates and entries past the resolver's limits. Returns a warning for each exceeded limit.
fn apply_limits(config: &mut DnsConfig) -> Vec<String> {
    let unique = |list: &mut Vec<String>| {
        let mut seen = HashSet::new();
        list.retain(|item| seen.insert(item.clone()));
    };
    unique(&mut config.servers);
    unique(&mut config.searches);
    let mut warnings = Vec::new();
    if config.servers.len() > MAX_NAMESERVERS {
        config.servers.truncate(MAX_NAMESERVERS);
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            config.servers.join(" ")
        ));
    }
    let before = config.searches.len();
    config.searches.truncate(MAX_SEARCH_DOMAINS);
    config.searches.retain(|domain| domain.len() <= 253);
    while config.searches.join(" ").len() > MAX_SEARCH_LINE_BYTES {
        config.searches.pop();
    }
    if config.searches.len() < before {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            config.searches.join(" ")
        ));
    }
    warnings
}

/// Reads the resolv.conf at `path`, or the one at `uplinks` if `path` names only systemd-resolved's stub.
fn node_config(path: &Path, uplinks: Option<&Path>) -> DnsConfig {
    let config = read(path);
    let is_stub = |server: &String| RESOLVED_STUBS.contains(&server.as_str());
    let only_stub = !config.servers.is_empty() && config.servers.iter().all(is_stub);
    uplinks.filter(|uplinks| only_stub && uplinks.exists()).map_or(config, read)
}

/// Reads a resolv.conf; one that cannot be read is empty.
fn read(path: &Path) -> DnsConfig {
    resolv_conf::parse(&std::fs::read(path).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use serde_json::json;
    use std::io::Write;

    #[test]
    fn resolveds_stub_gives_way_to_its_uplinks() {
        let directory = tempfile::tempdir().unwrap();
        let [own, uplinks, missing] = ["own", "uplinks", "missing"].map(|name| directory.path().join(name));
        std::fs::write(&uplinks, "nameserver 192.0.2.1").unwrap();
        let stub = "# comment\nnameserver 127.0.0.53\noptions edns0 trust-ad";
        for (text, uplinks, expected) in [
            (stub, Some(&uplinks), "192.0.2.1"),
            (stub, Some(&missing), "127.0.0.53"),
            (stub, None, "127.0.0.53"),
            ("nameserver 127.0.0.53\nnameserver 192.0.2.2", Some(&uplinks), "127.0.0.53 192.0.2.2"),
            ("nameserver 127.0.0.1", Some(&uplinks), "127.0.0.1"),
            ("", Some(&uplinks), ""),
        ] {
            std::fs::write(&own, text).unwrap();
            assert_eq!(node_config(&own, uplinks.map(|path| path.as_path())).servers.join(" "), expected);
        }
    }

    #[test]
    fn without_a_resolv_conf_the_configuration_is_not_empty() {
        let settings = Settings::parse_from(["kubelet", "--resolv-conf", NO_RESOLV_CONF]);
        let pod = json!({"metadata": {}, "spec": {"containers": [], "dnsPolicy": "Default"}});
        let (config, _) = config(&serde_json::from_value(pod).unwrap(), &settings);
        assert_eq!((config.servers, config.searches), (vec!["127.0.0.1".to_owned()], vec![".".to_owned()]));
    }

    #[test]
    fn policies_choose_the_resolver() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "nameserver 9.9.9.9\nsearch corp.example.\noptions edns0").unwrap();
        let flags = ["kubelet", "--kubeconfig", "k", "--cluster-dns", "10.96.0.10", "--resolv-conf"];
        let settings = Settings::try_parse_from(flags.into_iter().chain(file.path().to_str())).unwrap();
        let config = |spec: serde_json::Value| {
            let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec});
            super::config(&serde_json::from_value(pod).unwrap(), &settings).0
        };
        let cluster =
            config(json!({"containers": [], "dnsConfig": {"options": [{"name": "ndots", "value": "2"}]}}));
        assert_eq!(cluster.servers, ["10.96.0.10"]);
        assert_eq!(
            cluster.searches,
            ["n.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.example"]
        );
        assert_eq!(cluster.options, ["ndots:2"]);
        let on_host = config(json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirst"}));
        assert_eq!(
            (on_host.servers, on_host.options),
            (vec!["9.9.9.9".to_owned()], vec!["edns0".to_owned()])
        );
        let none =
            config(json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"]}}));
        assert_eq!((none.servers, none.searches), (vec!["1.1.1.1".to_owned()], vec![]));
    }
}
