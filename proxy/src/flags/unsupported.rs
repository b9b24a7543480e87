//! The settings of `KubeProxyConfiguration` that no flag takes.

use std::collections::BTreeMap;

use process::flags::duration;
use serde_json::Value;

use super::Flags;

const SECTIONS: &[&str] = &[
    "clientConnection",
    "conntrack",
    "detectLocal",
    "featureGates",
    "iptables",
    "ipvs",
    "logging",
    "logging.options",
    "logging.options.json",
    "logging.options.text",
    "nftables",
    "winkernel",
];

/// Each setting with the values that need no warning, besides null and zero: kube-proxy's default, and
/// what this proxy does anyway.
const SETTINGS: &[(&str, &[&str])] = &[
    ("bindAddress", &["0.0.0.0", "::"]),
    ("bindAddressHardFail", &["true"]),
    ("clientConnection.acceptContentTypes", &[]),
    ("clientConnection.burst", &["10"]),
    ("clientConnection.contentType", &["application/vnd.kubernetes.protobuf", "application/json"]),
    ("clientConnection.qps", &["5"]),
    ("configSyncPeriod", &["15m"]),
    ("conntrack.tcpBeLiberal", &["true"]),
    ("detectLocal.bridgeInterface", &[]),
    ("detectLocal.interfaceNamePrefix", &[]),
    ("detectLocalMode", &["ClusterCIDR"]),
    ("enableProfiling", &[]),
    ("iptables.localhostNodePorts", &[]),
    ("iptables.masqueradeAll", &[]),
    ("iptables.masqueradeBit", &["14"]),
    ("iptables.minSyncPeriod", &["1s"]),
    ("iptables.syncPeriod", &["30s"]),
    ("ipvs.excludeCIDRs", &[]),
    ("ipvs.minSyncPeriod", &[]),
    ("ipvs.scheduler", &[]),
    ("ipvs.strictARP", &[]),
    ("ipvs.syncPeriod", &["30s"]),
    ("ipvs.tcpFinTimeout", &[]),
    ("ipvs.tcpTimeout", &[]),
    ("ipvs.udpTimeout", &[]),
    ("logging.flushFrequency", &["5s", "5000000000"]),
    ("logging.options.json.infoBufferSize", &[]),
    ("logging.options.json.splitStream", &[]),
    ("logging.options.text.infoBufferSize", &[]),
    ("logging.options.text.splitStream", &[]),
    ("logging.vmodule", &[]),
    ("mode", &["iptables", "nftables"]),
    ("nftables.masqueradeAll", &[]),
    ("nftables.masqueradeBit", &["14"]),
    ("nftables.minSyncPeriod", &["1s"]),
    ("nftables.syncPeriod", &["30s"]),
    ("nodePortAddresses", &[]),
    ("oomScoreAdj", &["-999"]),
    ("portRange", &[]),
    ("showHiddenMetricsForVersion", &[]),
    ("windowsRunAsService", &[]),
    ("winkernel.enableDSR", &[]),
    ("winkernel.forwardHealthCheckVip", &[]),
    ("winkernel.networkName", &[]),
    ("winkernel.rootHnsEndpointName", &[]),
    ("winkernel.sourceVip", &[]),
];

/// Whether a dotted name holds further settings.
pub(super) fn is_section(name: &str) -> bool {
    SECTIONS.contains(&name)
}

/// The warning for a setting without a flag; `None` if ignoring it loses nothing.
pub(super) fn warning(name: &str, value: &Value) -> Option<String> {
    let unsupported = format!("{name}: {value} is not supported and has no effect");
    let Some((_, harmless)) = SETTINGS.iter().find(|(known, _)| *known == name) else {
        return Some(format!("{name} is not a field of KubeProxyConfiguration and has no effect"));
    };
    // Bit 0 is a choice like any other.
    let is_unset = value.is_null() || is_zero(value) && !name.ends_with(".masqueradeBit");
    (!is_unset && !harmless.iter().any(|text| equals(value, text))).then_some(unsupported)
}

/// A warning for each setting that is left out, and whose default in kube-proxy is not what this proxy does.
pub(super) fn defaults(
    settings: &BTreeMap<String, Value>,
    flags: &Flags,
) -> impl Iterator<Item = String> + use<> {
    let is_unset = |name: &str| settings.get(name).is_none_or(|value| value.is_null() || is_zero(value));
    let differences = [
        (flags.ops.ops_bind_address.is_none(), "without healthzBindAddress, /healthz is on 127.0.0.1 only"),
        (
            settings.get("mode").is_some_and(|mode| mode == "nftables") && is_unset("nodePortAddresses"),
            "node ports are open on all addresses but loopback, not on the primary ones alone",
        ),
    ];
    differences.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned())
}

fn is_zero(value: &Value) -> bool {
    ["", "0", "false", "[]"].iter().any(|zero| equals(value, zero))
}

fn equals(value: &Value, text: &str) -> bool {
    match value {
        Value::String(own) => own == text || duration(own).is_ok_and(|own| duration(text) == Ok(own)),
        Value::Number(own) => own.as_f64() == text.parse().ok(),
        other => serde_json::from_str::<Value>(text).is_ok_and(|parsed| parsed == *other),
    }
}
