//! The flags of `profile: hardened`, and which `extraFlags` weaken it. See docs/operate/security.md.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use defaults::port::RESERVED;

use super::{BuiltIn, ClusterConfig, Component};

pub(crate) const AUDIT_LOG: &str = "/var/log/windlass/audit/audit.log";
pub(crate) const AUDIT_POLICY_FILE: &str = "/etc/windlass/audit-policy.yaml";
pub(crate) const ADMISSION_FILE: &str = "/etc/windlass/admission.yaml";
/// For TLS 1.2. The benchmark allows these, in this spelling, for both the API server and the kubelet.
const CIPHER_SUITES: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,\
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
    TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
/// The admission plugins that the profile and the benchmark rely on.
const PLUGINS: [&str; 5] =
    ["DenyServiceExternalIPs", "NamespaceLifecycle", "NodeRestriction", "PodSecurity", "ServiceAccount"];

/// The names and values of the profile's flags for `component`.
pub(crate) fn flags(component: Component) -> &'static [(&'static str, &'static str)] {
    match component {
        Component::Store => {
            &[("client-cert-auth", "true"), ("peer-client-cert-auth", "true"), ("tls-min-version", "TLS1.2")]
        }
        Component::Apiserver => &[
            ("profiling", "false"),
            ("enable-admission-plugins", "NodeRestriction,DenyServiceExternalIPs"),
            ("admission-control-config-file", ADMISSION_FILE),
            ("audit-policy-file", AUDIT_POLICY_FILE),
            ("audit-log-path", AUDIT_LOG),
            ("audit-log-maxage", "30"),
            ("audit-log-maxbackup", "10"),
            ("audit-log-maxsize", "100"),
            ("service-account-extend-token-expiration", "false"),
            ("tls-min-version", "VersionTLS12"),
            ("tls-cipher-suites", CIPHER_SUITES),
        ],
        Component::Scheduler => &[("profiling", "false")],
        Component::ControllerManager => &[
            ("profiling", "false"),
            ("use-service-account-credentials", "true"),
            ("terminated-pod-gc-threshold", "12500"),
        ],
        Component::Kubelet => &[
            ("anonymous-auth", "false"),
            ("authorization-mode", "Webhook"),
            ("read-only-port", "0"),
            ("seccomp-default", "true"),
            ("pod-max-pids", "4096"),
            ("tls-min-version", "VersionTLS12"),
            ("tls-cipher-suites", CIPHER_SUITES),
        ],
        Component::Proxy => &[],
        Component::Ingress => &[
            ("exclusive-hosts", "true"),
            ("cross-namespace-backends", "false"),
            ("external-networks", "none"),
        ],
    }
}

impl ClusterConfig {
    /// A warning for each extra flag that may drop a protection of the hardened profile.
    ///
    /// These are no errors: an exception may be intended, and the configuration of a running cluster must still load.
    pub fn hardening_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (component, flags) in self.extra_flags.iter().filter(|_| self.is_hardened()) {
            for flag in flags {
                let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
                // Upstream's binaries also take underscores.
                let name = name.trim_start_matches('-').replace('_', "-");
                let effect =
                    replacement(*component, &name, value).or_else(|| self.bypass(*component, &name, value));
                warnings.extend(effect.map(|effect| {
                    format!(
                        "Warning: extraFlags.{}: --{name} overrides the hardened profile: it {effect}",
                        component.name()
                    )
                }));
            }
        }
        warnings
    }

    /// Describes how a flag that the profile does not set undoes one of its protections.
    fn bypass(&self, component: Component, name: &str, value: &str) -> Option<String> {
        let lists = |item: &str| value.split(',').any(|listed| listed == item);
        let unless_reserved = |ports: &str| {
            (!covers(value, ports)).then(|| format!("does not reserve all of the ports {ports}"))
        };

        match (component, name) {
            (Component::Apiserver, "disable-admission-plugins") => {
                let disabled = Vec::from_iter(PLUGINS.into_iter().filter(|plugin| lists(plugin)));
                (!disabled.is_empty()).then(|| format!("turns off {}", disabled.join(", ")))
            }
            (Component::Apiserver, "authorization-mode")
                if lists("AlwaysAllow") || !lists("Node") || !lists("RBAC") =>
            {
                Some("does not enforce the authorizers Node and RBAC".to_owned())
            }
            (Component::Apiserver, "authorization-config") => Some(
                "replaces the authorizers Node and RBAC with a file that wladm does not check".to_owned(),
            ),
            (Component::Apiserver, "encryption-provider-config") => {
                Some("replaces the encryption of Secrets with a file that wladm does not check".to_owned())
            }
            (_, "client-revocation-list") => Some("admits certificates that wladm has revoked".to_owned()),
            (Component::Kubelet, "make-iptables-util-chains") if value != "true" => {
                Some("leaves out the kubelet's firewall rules".to_owned())
            }
            (Component::Apiserver, "token-auth-file") => Some("admits static tokens".to_owned()),
            (Component::Apiserver, "service-account-lookup") if value != "true" => {
                Some("admits the tokens of deleted service accounts".to_owned())
            }
            (Component::Scheduler | Component::ControllerManager, "secure-port") if value != "0" => {
                let address =
                    self.extra_flag(component, "bind-address").and_then(|text| text.parse::<IpAddr>().ok());
                address
                    .is_none_or(|address| !address.is_loopback())
                    .then(|| "serves metrics beyond loopback".to_owned())
            }
            (Component::ControllerManager, "load-balancer-on-nodes")
                if value != "false" && self.node_load_balancer != Some(true) =>
            {
                Some("lets Services open ports on the nodes".to_owned())
            }
            // With the section `acme`, wladm adds that flag.
            (Component::ControllerManager, "acme-zones")
                if self.acme.is_none() && self.extra_flag(component, "acme-exclusive-hosts").is_none() =>
            {
                Some(
                    "certifies the hosts of other namespaces, unless you add --acme-exclusive-hosts"
                        .to_owned(),
                )
            }
            (Component::Proxy, "reserved-node-ports") => unless_reserved(RESERVED),
            (Component::Proxy, "reserved-control-plane-ports") if self.has(BuiltIn::Ingress) => {
                unless_reserved(&self.ingress_ports())
            }
            _ => None,
        }
    }
}

/// Describes the profile's flag that `--name=value` replaces, unless `value` is known to be at least as strict.
fn replacement(component: Component, name: &str, value: &str) -> Option<String> {
    let (_, own) = flags(component).iter().find(|(own, _)| *own == name)?;
    let numbers = value.parse::<u64>().ok().zip(own.parse::<u64>().ok());

    let is_as_strict = match name {
        // The component gets both lists.
        "enable-admission-plugins" => true,
        "tls-min-version" => matches!(value, "VersionTLS13" | "TLS1.3"),
        "tls-cipher-suites" => value.split(',').all(|suite| own.split(',').any(|allowed| allowed == suite)),
        "audit-log-maxage" | "audit-log-maxbackup" | "audit-log-maxsize" => {
            numbers.is_some_and(|(given, own)| given >= own)
        }
        // 0 turns these limits off.
        "pod-max-pids" | "terminated-pod-gc-threshold" => {
            numbers.is_some_and(|(given, own)| (1..=own).contains(&given))
        }
        _ => false,
    };
    (value != *own && !is_as_strict).then(|| format!("replaces the value {own}"))
}

/// Whether a list such as `22,2379-2381` has all ports of the list `required`.
fn covers(given: &str, required: &str) -> bool {
    port_ranges(required).flatten().all(|port| port_ranges(given).any(|range| range.contains(&port)))
}

/// Parses a list such as `22,2379-2381`.
pub fn port_ranges(list: &str) -> impl Iterator<Item = RangeInclusive<u16>> {
    list.split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Profile;

    fn warnings(component: Component, flags: &str) -> String {
        let mut config = ClusterConfig::default();
        config.extra_flags.insert(component, flags.split(' ').map(str::to_owned).collect());
        assert!(config.hardening_warnings().is_empty());

        config.profile = Profile::Hardened;
        config.validate().unwrap();
        config.hardening_warnings().concat()
    }

    #[test]
    fn no_flag_of_the_profile_is_replaced_silently() {
        for component in Component::ALL.into_iter().chain([Component::Ingress]) {
            for (name, value) in
                flags(component).iter().filter(|(name, _)| *name != "enable-admission-plugins")
            {
                assert_eq!(warnings(component, &format!("--{name}={value}")), "");
                assert_eq!(warnings(component, &format!("--{name}")).is_empty(), *value == "true", "{name}");
                for flags in [
                    format!("--{name}="),
                    format!("--{name}={value} --{name}=-1"),
                    format!("--{}=other", name.replace('-', "_")),
                ] {
                    assert!(warnings(component, &flags).contains(name), "{flags}");
                }
            }
        }
    }

    #[test]
    fn only_a_weaker_value_gets_a_warning() {
        use Component::{Apiserver, ControllerManager, Kubelet, Proxy, Scheduler, Store};
        for (component, name, weaker, harmless) in [
            (Store, "tls-min-version", "TLS1.1", Some("TLS1.3")),
            (Kubelet, "pod-max-pids", "0", Some("99")),
            (Kubelet, "pod-max-pids", "4097", None),
            (Kubelet, "tls-cipher-suites", "TLS_RSA_WITH_RC4_128_SHA", CIPHER_SUITES.split(',').next()),
            (Apiserver, "audit-log-maxage", "29", Some("365")),
            (Apiserver, "disable-admission-plugins", "Priority,PodSecurity", Some("Priority")),
            (Apiserver, "disable-admission-plugins", "DenyServiceExternalIPs", None),
            (Apiserver, "disable-admission-plugins", "NodeRestriction", None),
            (Apiserver, "authorization-mode", "Node,RBAC,AlwaysAllow", Some("Node,RBAC,Webhook")),
            (Apiserver, "authorization-config", "/etc/own.yaml", None),
            (Apiserver, "encryption-provider-config", "/etc/own.yaml", None),
            (Apiserver, "client-revocation-list", "/etc/own", None),
            (Kubelet, "make-iptables-util-chains", "false", Some("true")),
            (Apiserver, "token-auth-file", "/etc/tokens", None),
            (Apiserver, "service-account-lookup", "false", Some("true")),
            (Scheduler, "secure-port", "10259", Some("10259 --bind-address=::1")),
            (ControllerManager, "secure-port", "10257 --bind-address=0.0.0.0", Some("0")),
            (ControllerManager, "load-balancer-on-nodes", "true", Some("false")),
            (ControllerManager, "acme-zones", "[]", Some("[] --acme-exclusive-hosts")),
            (Proxy, "reserved-node-ports", "23-20000", Some("22,2000-20000")),
            (Proxy, "reserved-control-plane-ports", "80", Some("443,80,25")),
        ] {
            assert!(warnings(component, &format!("--{name}={weaker}")).contains(name), "{name}={weaker}");
            if let Some(value) = harmless {
                assert_eq!(warnings(component, &format!("--{name}={value}")), "");
            }
        }
    }
}
