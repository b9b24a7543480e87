//! The node autoscaler's settings in a lab, and the component flags that follow from them.

use serde::{Deserialize, Serialize};
use wladm_host::config::{ClusterConfig, Component};

/// Where a control plane has the provider's address and its own client certificate.
pub(crate) const ON_NODE: &str = "/var/lib/windlass/lab-provider";

/// The node autoscaler's settings from `lab up`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Autoscaling {
    /// The limit of fixed and added workers together.
    pub max_workers: u8,
    /// How long an added worker must be unneeded.
    pub scale_down_seconds: u64,
}

impl Autoscaling {
    /// Adds the components' flags to `config`, except those that the user's own configuration has.
    pub(crate) fn configure(self, config: &mut ClusterConfig, users: Option<&ClusterConfig>) {
        let (file, wait) = (format!("{ON_NODE}/cloud.yaml"), format!("{}s", self.scale_down_seconds));
        for (component, name, value) in [
            (Component::Kubelet, "cloud-provider", "external"),
            (Component::ControllerManager, "cloud-provider", "lab"),
            (Component::ControllerManager, "cloud-config", &file),
            (Component::Scheduler, "cloud-provider", "externalgrpc"),
            (Component::Scheduler, "cloud-config", &file),
            (Component::Scheduler, "scan-interval", "2s"),
            (Component::Scheduler, "max-node-provision-time", "5m"),
            (Component::Scheduler, "initial-node-group-backoff-duration", "30s"),
            (Component::Scheduler, "scale-down-unneeded-time", &wait),
            (Component::Scheduler, "scale-down-delay-after-add", &wait),
            (Component::Scheduler, "scale-down-delay-after-failure", &wait),
        ] {
            let (flags, flag) =
                (config.extra_flags.entry(component).or_default(), format!("--{name}={value}"));
            if !flags.contains(&flag) && users.is_none_or(|users| users.extra_flag(component, name).is_none())
            {
                flags.retain(|other| !other.starts_with(&format!("--{name}=")));
                flags.push(flag);
            }
        }
    }
}
