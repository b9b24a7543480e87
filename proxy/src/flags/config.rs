//! Reads kube-proxy's `KubeProxyConfiguration` into the flags.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use process::features::FeatureArgs;
use process::logging::Format;
use serde_json::Value;
use thiserror::Error;

use super::{Flags, OPS_PORT, unsupported};
use crate::conntrack::timeout;

const API_VERSION: &str = "kubeproxy.config.k8s.io/v1alpha1";
const KIND: &str = "KubeProxyConfiguration";

/// Why the file cannot be used.
#[derive(Debug, Error)]
#[error("cannot use --config {}", path.display())]
pub struct ConfigError {
    path: PathBuf,
    #[source]
    cause: Box<dyn std::error::Error + Send + Sync>,
}

/// Sets the flags that the command line does not. Returns a warning for each setting that has no effect.
pub(super) fn apply(
    path: &Path,
    flags: &mut Flags,
    is_given: &dyn Fn(&str) -> bool,
) -> Result<Vec<String>, ConfigError> {
    let mut read = || -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
        let mut file = ConfigFile { settings: BTreeMap::new(), warnings: Vec::new(), is_given };
        file.parse(&input::read(path)?)?;
        file.set_flags(flags)?;
        file.set_features(&mut flags.host.features);
        file.warnings.extend(unsupported::defaults(&file.settings, flags));
        file.warnings
            .extend(file.settings.iter().filter_map(|(name, value)| unsupported::warning(name, value)));
        Ok(file.warnings)
    };
    read().map_err(|cause| ConfigError { path: path.to_owned(), cause })
}

struct ConfigFile<'a> {
    /// The settings that no flag has taken yet, by their dotted names.
    settings: BTreeMap<String, Value>,
    warnings: Vec<String>,
    is_given: &'a dyn Fn(&str) -> bool,
}

impl ConfigFile<'_> {
    fn parse(&mut self, text: &str) -> Result<(), String> {
        let (first, duplicates) = api::yaml::read(text.as_bytes()).map_err(|error| error.to_string())?;
        self.warnings.extend(duplicates);
        // kubeadm's own configuration has this kind as one document among several.
        let documents = api::yaml::documents(text).map_err(|error| error.to_string())?;
        let (matching, others): (Vec<_>, Vec<_>) =
            documents.into_iter().partition(|candidate| candidate["kind"] == KIND);
        let document = match matching.as_slice() {
            [document] => document,
            [] if first["kind"].is_null() => return Err(format!("it has no document with kind: {KIND}")),
            [] => return Err(format!("kind is {}, not {KIND}", first["kind"])),
            _ => return Err(format!("it has {} documents of kind {KIND}; keep one", matching.len())),
        };
        if document["apiVersion"] != API_VERSION {
            return Err(format!("apiVersion is {}, not {API_VERSION}", document["apiVersion"]));
        }
        self.warnings.extend(
            others.iter().map(|candidate| format!("the document of kind {} is ignored", candidate["kind"])),
        );
        let fields = document.as_object().into_iter().flatten();
        for (name, value) in fields.filter(|(name, _)| !["apiVersion", "kind"].contains(&name.as_str())) {
            self.flatten(name, value)?;
        }
        Ok(())
    }

    fn flatten(&mut self, name: &str, value: &Value) -> Result<(), String> {
        match (unsupported::is_section(name), value) {
            (true, Value::Object(fields)) => {
                fields
                    .iter()
                    .try_for_each(|(field, value)| self.flatten(&format!("{name}.{field}"), value))?;
            }
            (true, Value::Null) => {}
            (true, _) => return Err(format!("{name} must be a mapping, not {value}")),
            (false, _) => _ = self.settings.insert(name.to_owned(), value.clone()),
        }
        Ok(())
    }

    /// Unlike the flag, the file only warns of a gate that is not honoured: it may be shared with kube-proxy.
    fn set_features(&mut self, features: &mut FeatureArgs) {
        self.settings.retain(|name, value| {
            let Some(gate) = name.strip_prefix("featureGates.") else { return true };
            match format!("{gate}={value}").parse() {
                Ok(gates) => features.add_defaults(gates),
                Err(error) => self.warnings.push(format!("{name} has no effect: {error}")),
            }
            false
        });
    }

    fn set_flags(&mut self, flags: &mut Flags) -> Result<(), String> {
        self.set("clientConnection.kubeconfig", "kubeconfig", &mut flags.api.kubeconfig, str::parse)?;
        self.set("hostnameOverride", "hostname_override", &mut flags.hostname_override, |text| {
            text.to_lowercase().parse().map(Some)
        })?;
        self.set("clusterCIDR", "cluster_cidr", &mut flags.cluster_cidr, |text| {
            let ranges: Result<Vec<_>, _> = text.split(',').map(|range| range.trim().parse()).collect();
            ranges.map_err(|_| "write comma-separated ranges, as 10.244.0.0/16")
        })?;
        self.set("healthzBindAddress", "ops_bind_address", &mut flags.ops.ops_bind_address, |text| {
            crate::address::parse(text, OPS_PORT).map(Some)
        })?;
        self.set("metricsBindAddress", "metrics_bind_address", &mut flags.metrics_bind_address, |text| {
            crate::address::parse(text, super::METRICS_PORT).map(Some)
        })?;
        // kubeadm writes 0 where nothing was chosen.
        self.settings.retain(|name, value| name != "logging.verbosity" || *value != 0);
        self.set("logging.verbosity", "verbosity", &mut flags.log.verbosity, str::parse)?;
        self.set("logging.format", "logging_format", &mut flags.log.logging_format, |text| {
            Format::from_str(text, false).map_err(|_| "write text or json")
        })?;
        let conntrack = &mut flags.conntrack;
        self.set("conntrack.maxPerCore", "max_per_core", &mut conntrack.max_per_core, count)?;
        self.set("conntrack.min", "min", &mut conntrack.min, count)?;
        self.set(
            "conntrack.tcpEstablishedTimeout",
            "tcp_established",
            &mut conntrack.tcp_established,
            timeout,
        )?;
        self.set("conntrack.tcpCloseWaitTimeout", "tcp_close_wait", &mut conntrack.tcp_close_wait, timeout)?;
        self.set("conntrack.udpTimeout", "udp", &mut conntrack.udp, timeout)?;
        self.set("conntrack.udpStreamTimeout", "udp_stream", &mut conntrack.udp_stream, timeout)
    }

    /// Moves the setting `name` into `flag`, unless the flag with clap's `id` was given.
    fn set<T, E: Display>(
        &mut self,
        name: &str,
        id: &str,
        flag: &mut T,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<(), String> {
        let value = self.settings.remove(name).unwrap_or_default();
        let text = match &value {
            Value::Null => String::new(),
            Value::String(text) => text.trim().to_owned(),
            Value::Number(number) => number.to_string(),
            _ => return Err(format!("{name}: {value} is neither a string nor a number")),
        };
        if text.is_empty() {
            return Ok(());
        }
        let parsed = parse(&text).map_err(|error| format!("{name}: {value} is invalid: {error}"))?;
        if !(self.is_given)(id) {
            *flag = parsed;
        }
        Ok(())
    }
}

fn count(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "write a whole number that is not negative")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPS: &str = "--ops-bind-address=0.0.0.0:10256";

    fn load(settings: &str, arguments: &[&str]) -> Result<(Flags, Vec<String>), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{settings}")).unwrap();
        let arguments = [&["windlass-proxy", "--config", file.path().to_str().unwrap()], arguments].concat();
        Flags::load(arguments).map_err(|error| error.cause.to_string())
    }

    #[test]
    fn nulls_zero_values_and_upstreams_defaults_change_nothing() {
        let unset = "bindAddress: 0.0.0.0\nclusterCIDR: ''\nconfigSyncPeriod: 0s\nmode: ''\nnodePortAddresses: null\n\
            clientConnection: {burst: 0, contentType: '', kubeconfig: '', qps: 0}\nfeatureGates: {}\nipvs: null\n\
            conntrack: {maxPerCore: null, min: null, tcpEstablishedTimeout: null, udpTimeout: 0s}\n\
            logging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}}, verbosity: 0}\n";
        let defaults = "configSyncPeriod: 900s\nmode: iptables\noomScoreAdj: -999\nclientConnection: {qps: 5.0}\n\
            iptables: {masqueradeBit: 14, syncPeriod: 30s}\nconntrack: {tcpCloseWaitTimeout: 1h0m0s}\n";
        let as_kube_proxy = [
            "--pod-network=none",
            "--api-protocol=rest",
            "--hold-load-balancer-addresses=false",
            "--manage-firewall=false",
        ];
        let (plain, _) = Flags::load([&["windlass-proxy", OPS][..], &as_kube_proxy].concat()).unwrap();
        for settings in [unset, defaults] {
            let (flags, warnings) = load(settings, &[OPS]).unwrap();
            assert_eq!(warnings, [""; 0]);
            assert_eq!(format!("{:?}", Flags { config: None, ..flags }), format!("{plain:?}"));
        }
    }

    #[test]
    fn each_setting_means_its_flag_and_yields_to_it() {
        let settings = "clientConnection: {kubeconfig: /etc/proxy.conf}\nhostnameOverride: Node-1\n\
            clusterCIDR: 10.244.0.0/16, fd44::/48\nhealthzBindAddress: 0.0.0.0\nlogging: {verbosity: 4, format: json}\n\
            conntrack: {maxPerCore: 0, min: 7, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 2m, udpTimeout: 3s, \
            udpStreamTimeout: 4s}\n";
        let same = "--kubeconfig=/etc/proxy.conf --hostname-override=node-1 --cluster-cidr=10.244.0.0/16,fd44::/48 \
            --ops-bind-address=0.0.0.0:10256 --v=4 --logging-format=json --conntrack-max-per-core=0 --conntrack-min=7 \
            --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=2m --conntrack-udp-timeout=3s \
            --conntrack-udp-timeout-stream=4s";
        let shown = |settings: &str, arguments: &str| {
            let (flags, warnings) =
                load(settings, &arguments.split_whitespace().collect::<Vec<_>>()).unwrap();
            format!("{:?} {warnings:?}", Flags { config: None, ..flags })
        };
        assert_eq!(shown(settings, ""), shown("", same));
        let other = "--hostname-override=b --cluster-cidr=10.1.0.0/16 --conntrack-min=131072";
        let (flags, _) = load(settings, &other.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!((flags.hostname_override.unwrap(), flags.cluster_cidr.len()), ("b".to_owned(), 1));
        assert_eq!((flags.conntrack.min, flags.conntrack.max_per_core), (131_072, 0));
    }

    #[test]
    fn the_metrics_address_has_kube_proxys_port() {
        let (flags, warnings) = load("metricsBindAddress: 0.0.0.0", &[OPS]).unwrap();
        assert_eq!((flags.metrics_bind_address, warnings), ("0.0.0.0:10249".parse().ok(), Vec::new()));
        assert_eq!(load("metricsBindAddress: ''", &[OPS]).unwrap().0.metrics_bind_address, None);
    }

    #[test]
    fn each_setting_without_effect_is_named() {
        for (settings, name) in [
            ("mode: ipvs", "mode"),
            ("nftables: {masqueradeAll: true}", "nftables.masqueradeAll"),
            ("nftables: {masqueradeBit: 0}", "nftables.masqueradeBit"),
            ("nodePortAddresses: [primary]", "nodePortAddresses"),
            ("featureGates: {Some: false}", "featureGates.Some"),
            ("clusterCidr: ''", "clusterCidr"),
            ("conntrack: {maxPerCpu: 0}", "conntrack.maxPerCpu"),
            ("iptables: {localhostNodePorts: true}", "iptables.localhostNodePorts"),
            ("mode: nftables", "primary"),
            ("mode: ''\nmode: iptables", "\"mode\" already set"),
            ("---\nkind: InitConfiguration", "InitConfiguration"),
        ] {
            let (_, warnings) = load(settings, &[OPS]).unwrap();
            assert!(warnings.len() == 1 && warnings[0].contains(name), "{settings}: {warnings:?}");
        }
        assert!(load("", &[]).unwrap().1[0].contains("healthzBindAddress"));
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_field() {
        for (settings, cause) in [
            ("clusterCIDR: 10.244.0.0", "clusterCIDR"),
            ("clusterCIDR: [10.244.0.0/16]", "clusterCIDR"),
            ("conntrack: {min: -1}", "conntrack.min"),
            ("conntrack: {udpTimeout: 30}", "conntrack.udpTimeout"),
            ("conntrack: {udpTimeout: 10ms}", "at least 1s"),
            ("conntrack: 5", "conntrack must be a mapping"),
            ("kind: KubeletConfiguration", "KubeletConfiguration"),
            ("apiVersion: v1", "apiVersion"),
            ("a: b: c", "line 3"),
        ] {
            let error = load(settings, &[]).unwrap_err();
            assert!(error.contains(cause), "{settings}: {error}");
        }
    }
}
