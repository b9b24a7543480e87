//! The environment that sends the services' requests to servers outside the cluster through its HTTP proxy.

use std::path::Path;

use anyhow::Result;

use super::host::Host;
use super::services;
use crate::config::{ClusterConfig, Component, HttpProxy};
use crate::files;

/// The `EnvironmentFile` of the units that use the proxy; absent without one.
pub(super) const FILE: &str = "/etc/windlass/proxy.env";

/// Whether a service gets the proxy's variables. The kubelet only passes them on to image credential providers.
pub(super) fn is_used_by(service: &str) -> bool {
    let components =
        [Component::Apiserver, Component::ControllerManager, Component::Scheduler, Component::Kubelet];
    service == services::CONTAINERD || components.iter().any(|component| component.name() == service)
}

/// The names and values that a service of this host gets from its environment file.
pub fn variables(service: &str) -> Result<Vec<(String, String)>> {
    let text = if is_used_by(service) { files::read_optional(Path::new(FILE))? } else { None };
    let text = text.unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// A note if this process has a proxy in its environment and the cluster has none.
pub(crate) fn unused_variables(config: &ClusterConfig) -> Option<String> {
    let is_unused = config.proxy.is_none()
        && config.container_runtime_endpoint.is_none()
        && HttpProxy::from_environment(&|name| std::env::var(name).ok()).is_some();
    is_unused.then(|| {
        "HTTPS_PROXY or HTTP_PROXY is set, but images are pulled directly: set `proxy` in the cluster's \
         configuration to use it, or `proxy: {}` to silence this."
            .to_owned()
    })
}

/// Writes or removes [`FILE`]. The supervisor restarts a service whose variables have changed when it is next started.
pub(super) fn write_file(host: &Host) -> Result<()> {
    match environment(host) {
        Some(text) => files::write_secret(&host.path(FILE), text).map(drop),
        None => files::remove(&host.path(FILE)).map(drop),
    }
}

/// The cluster's own addresses are exempt: a webhook's URL may name one, and CNI plugins inherit containerd's variables.
/// So is the link-local range, where credential providers ask a cloud's metadata service.
fn environment(host: &Host) -> Option<String> {
    let config = &host.cluster.config;
    let proxy = config.proxy.as_ref().filter(|proxy| proxy.http.is_some() || proxy.https.is_some())?;
    let mut direct =
        ["localhost", "127.0.0.0/8", "::1", "169.254.0.0/16", ".svc"].map(str::to_owned).to_vec();
    direct.push(format!(".{}", config.cluster_domain));
    direct.extend(config.ranges().map(|range| range.to_string()));
    let others =
        host.cluster.control_planes.iter().map(|one| one.address).filter(|one| *one != host.machine.address);
    let addresses = host.addresses().chain(others).chain(config.virtual_ip);
    direct.extend(addresses.map(|address| address.to_string()));
    direct.extend(config.extra_sans.iter().chain(&proxy.no_proxy).cloned());
    let variables =
        [("HTTP_PROXY", &proxy.http), ("HTTPS_PROXY", &proxy.https), ("NO_PROXY", &Some(direct.join(",")))];
    Some(variables.iter().filter_map(|(name, value)| Some(format!("{name}={}\n", value.as_ref()?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_own_addresses_are_reached_directly() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.cluster.config =
            serde_yaml::from_str("proxy: {https: 'http://p:3128', noProxy: [.corp.test]}").unwrap();
        write_file(&host).unwrap();
        assert_eq!(
            files::read(&host.path(FILE)).unwrap(),
            "HTTPS_PROXY=http://p:3128\n\
             NO_PROXY=localhost,127.0.0.0/8,::1,169.254.0.0/16,.svc,.cluster.local,10.244.0.0/16,10.96.0.0/16,\
             192.0.2.11,.corp.test\n"
        );
        host.cluster.config.proxy = None;
        write_file(&host).unwrap();
        assert!(!host.path(FILE).exists());
    }
}
