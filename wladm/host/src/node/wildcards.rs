//! Makes the wildcard listeners of a new cluster serve both IP families, as upstream's do.
//!
//! Windlass's binaries take `0.0.0.0` for IPv4 alone, and `::` for both. So do those of earlier releases.

use std::path::Path;

use super::host::Host;
use crate::cluster::generations::Feature;
use crate::config::Component;

/// Rewrites a component's arguments, the user's extra flags included.
pub(super) fn apply(host: &Host, component: Component, arguments: &mut Vec<String>) {
    // Without IPv6 in the kernel, the binaries of earlier releases cannot listen on `::`.
    if host.cluster.defaults_to(Feature::DualStackListeners) && Path::new("/proc/sys/net/ipv6").exists() {
        widen(component, arguments);
    }
}

fn widen(component: Component, arguments: &mut Vec<String>) {
    let has = |flag: &str| arguments.iter().any(|one| one.split('=').next() == Some(flag));
    let implied = match component {
        // The flag would override an `address` in the user's KubeletConfiguration.
        Component::Kubelet if has("--config") || has("--config-dir") => None,
        Component::Kubelet => Some("--address"),
        Component::Scheduler | Component::ControllerManager => {
            let is_served = has("--secure-port") && !arguments.iter().any(|one| one == "--secure-port=0");
            is_served.then_some("--bind-address")
        }
        _ => None,
    };
    let implied = implied.filter(|flag| !has(flag));
    arguments.extend(implied.map(|flag| format!("{flag}=::")));

    for argument in arguments {
        let Some((flag, value)) = argument.split_once('=') else { continue };
        let value = match (flag, value.strip_prefix("0.0.0.0")) {
            // The ingress serves both families by default, so its flag asks for IPv4 alone.
            ("--address" | "--bind-address", Some("")) if component != Component::Ingress => "::".to_owned(),
            ("--ops-bind-address" | "--metrics-bind-address", Some(port)) => format!("[::]{port}"),
            ("--listen-client-urls" | "--listen-peer-urls" | "--listen-metrics-urls", _) => {
                value.replace("//0.0.0.0:", "//[::]:")
            }
            _ => continue,
        };
        *argument = format!("{flag}={value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::generations::CURRENT_DEFAULTS;
    use crate::node::services;

    #[test]
    fn only_wildcards_are_widened() {
        for (component, given, expected) in [
            (Component::Kubelet, "--v=2", "--v=2 --address=::"),
            (Component::Kubelet, "--address=0.0.0.0", "--address=::"),
            (Component::Kubelet, "--address=192.0.2.11", "--address=192.0.2.11"),
            (Component::Kubelet, "--config=/etc/kubelet.yaml", "--config=/etc/kubelet.yaml"),
            (Component::Scheduler, "--secure-port=1", "--secure-port=1 --bind-address=::"),
            (Component::Scheduler, "--secure-port=0", "--secure-port=0"),
            (Component::Proxy, "--metrics-bind-address=0.0.0.0:10249", "--metrics-bind-address=[::]:10249"),
            (Component::Proxy, "--reserved-addresses=0.0.0.0/8", "--reserved-addresses=0.0.0.0/8"),
            (Component::Ingress, "--bind-address=0.0.0.0", "--bind-address=0.0.0.0"),
            (
                Component::Store,
                "--listen-metrics-urls=http://10.0.0.0:1,http://0.0.0.0:2",
                "--listen-metrics-urls=http://10.0.0.0:1,http://[::]:2",
            ),
        ] {
            let mut arguments = Vec::from_iter(given.split(' ').map(str::to_owned));
            widen(component, &mut arguments);
            assert_eq!(arguments.join(" "), expected);
        }
    }

    #[test]
    fn an_upgrade_opens_no_port() {
        let mut host = Host::example(Path::new("/"));
        for (defaults, expected) in [(5, false), (CURRENT_DEFAULTS, true)] {
            host.cluster.defaults = defaults;
            for component in [Component::Apiserver, Component::Kubelet] {
                let arguments = services::component(&host, component).arguments;
                assert_eq!(
                    arguments.iter().any(|one| one.ends_with("address=::")),
                    expected,
                    "{arguments:?}"
                );
            }
        }
    }
}
