//! What a control plane gives the controller manager for ACME: its flags, and the CA bundle.

use anyhow::Result;

use super::host::Host;
use super::services::Flags;
use crate::config::{ClusterConfig, Component};
use crate::files;

/// The controller manager reloads it when it changes.
const CA_FILE: &str = "/etc/windlass/acme-ca.crt";

pub(super) fn flags(config: &ClusterConfig) -> Flags {
    let Some(acme) = &config.acme else { return Vec::new() };
    let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
    let has_zones =
        !acme.zones.is_empty() || config.extra_flag(Component::ControllerManager, "acme-zones").is_some();
    let flags = [
        ("acme-directory", Some(acme.directory.clone())),
        ("acme-accept-terms-of-service", Some(String::new())),
        ("acme-email", acme.email.clone()),
        ("acme-ca-file", acme.ca.as_ref().map(|_| CA_FILE.to_owned())),
        ("acme-http-port", config.extra_flag(Component::Ingress, "http-port").map(str::to_owned)),
        ("acme-weekly-namespace-limit", acme.weekly_namespace_limit.map(|limit| limit.to_string())),
        ("acme-zones", zones(config)),
        ("acme-exclusive-hosts", (config.has_exclusive_hosts() && has_zones).then(String::new)),
        ("acme-default-certificate", list(&acme.default_certificate)),
        ("acme-cert-manager-issuers", list(&acme.cert_manager_issuers)),
    ];
    flags.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The value of `--acme-zones`, if there are any.
pub(super) fn zones(config: &ClusterConfig) -> Option<String> {
    let zones = &config.acme.as_ref()?.zones;
    (!zones.is_empty()).then(|| serde_json::json!(zones).to_string())
}

/// Writes or removes the CA bundle.
pub(super) fn write_file(host: &Host) -> Result<()> {
    let acme = host.cluster.config.acme.as_ref().filter(|_| host.machine.control_plane);
    match acme.and_then(|acme| acme.ca.as_ref()) {
        Some(ca) => files::write_public(&host.path(CA_FILE), ca).map(drop),
        None => files::remove(&host.path(CA_FILE)).map(drop),
    }
}
