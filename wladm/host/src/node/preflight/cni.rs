//! Whether the runtime will find CNI plugins that work. The proxy's trial covers the CNI configuration.

use std::path::Path;

use process::terminal::built;

use super::Findings;
use crate::node::host::Host;
use crate::node::runtime::cni::THIRD_PARTY_PLUGINS as USUAL_PLUGINS;
use crate::node::runtime::plugins::Plugins;
use crate::node::runtime::{self, Containerd};

pub(super) fn examine(host: &Host) -> Findings {
    let mut findings = Findings::default();
    // `packages` reports a host without any.
    let Some(installed) = runtime::cni_directory().filter(|_| host.cluster.config.has_pod_network()) else {
        return findings;
    };
    let failure = Plugins::planned(host).try_out().err();
    findings.problems.extend(failure.map(|failure| format!("{}: {}", failure.cause, failure.remedy)));
    findings.warnings.extend(runtime::cni::leftover(host).map(|file| {
        format!(
            "{} belongs to another network, so this host will read {} instead, where Multus and Istio CNI do not \
             install themselves: to use those, remove the file and set containerd.sharedCNIDirectory",
            file.display(),
            runtime::cni::PRIVATE
        )
    }));
    if Containerd::on(host).is_none() && !Path::new(USUAL_PLUGINS).join("ptp").exists() {
        let plugins = command!("{}/", installed) + "*";
        let link = command!("mkdir -p {} && ln -s {} {}", USUAL_PLUGINS, built(&plugins), USUAL_PLUGINS);
        findings.warnings.push(format!(
            "the CNI plugins are in {installed}, and a runtime looks in {USUAL_PLUGINS} unless configured otherwise: \
             if the node stays NotReady, run `{link}`"
        ));
    }
    findings
}
