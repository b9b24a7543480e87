//! `--feature-gates` and `--emulated-version`. A setting is accepted only if Windlass behaves as it says.
//! Upstream: `featuregate`.

mod fixed;

use std::str::FromStr;
use std::sync::atomic::{AtomicU32, Ordering};

use clap::Args;
pub use release::{Gate, Release};

/// One bit for each [`Feature`] that is turned off in this process.
static DISABLED: AtomicU32 = AtomicU32::new(Feature::HPAScaleToZero.bit());

macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A feature that can be turned on and off in every release, unlike a [`Gate`]. Variants are named as upstream's gates.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        const FEATURES: &[(&str, Feature)] = &[$((stringify!($name), Feature::$name),)+];
    };
}

features! {
    /// The API server takes a user's UID from a client certificate.
    AllowParsingUserUIDFromCertAuth,
    /// The API server compresses large responses.
    APIResponseCompression,
    /// Exec, attach and port-forward need the verb `create` over WebSocket too.
    AuthorizePodWebsocketUpgradeCreatePermission,
    /// A binding clears `status.nominatedNodeName`.
    ClearingNominatedNodeNameAfterBinding,
    /// `/flagz` is served.
    ComponentFlagz,
    /// `/statusz` is served.
    ComponentStatusz,
    /// The kubelet serves `/checkpoint`.
    ContainerCheckpoint,
    /// The scheduler nominates a node for a pod whose binding has to wait.
    NominatedNodeNameForExpectation,
    /// The API server tunnels port-forward through WebSocket.
    PortForwardWebsockets,
    /// The kubelet rejects static pods that refer to API objects.
    PreventStaticPodAPIReferences,
    /// An autoscaler may have `minReplicas: 0` (KEP-2021). Off by default in 1.36, unlike the others.
    HPAScaleToZero,
}

impl Feature {
    /// Whether the feature is on in this process.
    pub fn is_enabled(self) -> bool {
        DISABLED.load(Ordering::Relaxed) & self.bit() == 0
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// Upstream's `--feature-gates` and `--emulated-version`. As there, every component accepts the gates of all components.
#[derive(Args, Clone, Debug, Default)]
pub struct FeatureArgs {
    // wladm passes a gate only to a binary whose help names it.
    /// Comma-separated feature gates, such as HPAScaleToZero=true. A value that Windlass does not honour is an error; see docs/reference/feature-gates.md.
    #[arg(long, value_name = "NAME=BOOL")]
    feature_gates: Vec<Gates>,
    /// The Kubernetes release to serve, 1.36 or 1.37. Do not lower it once an API server has run with it [default: 1.36].
    #[arg(long, value_name = "RELEASE", value_parser = parse_release)]
    emulated_version: Option<Release>,
}

impl FeatureArgs {
    /// Adds gates of a configuration file, which those of the command line override.
    pub fn add_defaults(&mut self, gates: Gates) {
        self.feature_gates.insert(0, gates);
    }

    /// Sets the release and the gates of this process. The gates that [`Self::check`] names stay off.
    pub fn apply(&self) {
        self.release().serve();
        DISABLED.store(self.disabled(), Ordering::Relaxed);
        for gate in Gate::all() {
            gate.set(self.value(Switch::Gate(gate)) != Some(false));
        }
    }

    /// Fails if a gate is turned on that the release does not have.
    pub fn check(&self) -> anyhow::Result<()> {
        let is_early =
            |gate: &Gate| gate.since() > self.release() && self.value(Switch::Gate(*gate)) == Some(true);
        let describe = |gate: Gate| {
            format!(
                "cannot set feature gate {} to true: it needs --emulated-version={}",
                gate.name(),
                gate.since()
            )
        };
        let errors: Vec<_> = Gate::all().filter(is_early).map(describe).collect();

        anyhow::ensure!(errors.is_empty(), "{}", errors.join("; "));
        Ok(())
    }

    fn release(&self) -> Release {
        self.emulated_version.unwrap_or(Release::DEFAULT)
    }

    /// The last setting of a switch.
    fn value(&self, switch: Switch) -> Option<bool> {
        let mut settings = self.feature_gates.iter().flat_map(|gates| &gates.0);
        settings.rfind(|(named, _)| *named == switch).map(|(_, is_on)| *is_on)
    }

    fn disabled(&self) -> u32 {
        let default = |feature| feature != Feature::HPAScaleToZero || self.release() >= Release::V1_37;
        let is_off = |feature: &Feature| !self.value(Switch::Feature(*feature)).unwrap_or(default(*feature));
        FEATURES.iter().map(|(_, feature)| *feature).filter(is_off).map(Feature::bit).sum()
    }
}

/// Parses `1.37`, or `kube=1.37` with the name of upstream's only component.
fn parse_release(text: &str) -> Result<Release, String> {
    text.strip_prefix("kube=").unwrap_or(text).parse()
}

/// A gate that has two values.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Switch {
    Feature(Feature),
    Gate(Gate),
}

/// Settings that Windlass honours, parsed from `NAME=BOOL,...`. The error names each one that it does not.
#[derive(Clone, Debug, Default)]
pub struct Gates(Vec<(Switch, bool)>);

impl FromStr for Gates {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut gates, mut errors) = (Vec::new(), Vec::new());
        for setting in text.split(',').filter(|setting| !setting.trim().is_empty()) {
            match parse(setting) {
                Ok(gate) => gates.extend(gate),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(Self(gates)) } else { Err(errors.join("; ")) }
    }
}

/// Parses `NAME=BOOL`. `None` stands for a gate that has this value in any case.
fn parse(setting: &str) -> Result<Option<(Switch, bool)>, String> {
    let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
    let name = name.trim();
    // The spellings of Go's `strconv.ParseBool`.
    let is_on = match value.trim() {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => true,
        "0" | "f" | "F" | "false" | "False" | "FALSE" => false,
        _ => return Err(format!("feature gate {name} must be set to true or false")),
    };
    if let Some((_, feature)) = FEATURES.iter().find(|(known, _)| *known == name) {
        return Ok(Some((Switch::Feature(*feature), is_on)));
    }
    if let Some(gate) = Gate::named(name) {
        return Ok(Some((Switch::Gate(gate), is_on)));
    }
    let is_in = |names: &str| names.split_whitespace().any(|known| known == name);
    let (fixed, reason) = match name {
        _ if is_in(fixed::ENABLED) => (true, "it is always on in Windlass"),
        _ if is_in(fixed::INTERNAL) => (true, "it selects Go code that Windlass does not have"),
        _ if is_in(fixed::DISABLED) || is_in(fixed::ABSENT) => (false, "Windlass does not implement it"),
        "AllBeta" => return Err("feature gate AllBeta is not supported: name each gate".to_owned()),
        _ => return Err(format!("unrecognized feature gate: {name}")),
    };
    if is_on == fixed {
        Ok(None)
    } else {
        Err(format!("cannot set feature gate {name} to {is_on}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_last_setting_wins_and_flags_override_the_file() {
        let flag = " ComponentFlagz = f,SidecarContainers=true,,ComponentStatusz=0,ComponentStatusz=True,AllAlpha=false";
        let mut args = FeatureArgs { feature_gates: vec![flag.parse().unwrap()], emulated_version: None };
        args.add_defaults(
            "ComponentStatusz=false,ContainerCheckpoint=false,HPAScaleToZero=true".parse().unwrap(),
        );
        assert_eq!(args.disabled(), Feature::ComponentFlagz.bit() | Feature::ContainerCheckpoint.bit());
        assert_eq!(FeatureArgs::default().disabled(), Feature::HPAScaleToZero.bit());
    }

    #[test]
    fn a_release_brings_its_gates() {
        let args = |gates: &str, release| FeatureArgs {
            feature_gates: vec![gates.parse().unwrap()],
            emulated_version: Some(parse_release(release).unwrap()),
        };

        let error = args("PodsAPI=true,ClusterTrustBundle=false", "1.36").check().unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot set feature gate PodsAPI to true: it needs --emulated-version=1.37"
        );
        assert!(args("PodsAPI=true,PodsAPI=false", "1.36").check().is_ok());
        assert!(args("PodsAPI=true,ClusterTrustBundle=false", "kube=1.37").check().is_ok());
        assert_eq!(args("", "1.37").disabled(), 0);
        assert_eq!(args("HPAScaleToZero=false", "1.37").disabled(), Feature::HPAScaleToZero.bit());
    }

    #[test]
    fn every_setting_that_is_not_honoured_is_named() {
        let settings = "SidecarContainers=false,MemoryQoS=true,WinDSR=true,BtreeWatchCache=false,AllBeta=true,\
                        componentflagz=true,ComponentStatusz,ComponentFlagz=yes";
        let errors = settings.parse::<Gates>().unwrap_err();
        for setting in settings.split(',') {
            assert!(errors.contains(setting.split('=').next().unwrap()), "{setting}: {errors}");
        }
    }

    #[test]
    fn a_gate_is_in_one_list() {
        let lists = [fixed::ENABLED, fixed::DISABLED, fixed::ABSENT, fixed::INTERNAL];
        let mut seen: BTreeSet<_> =
            FEATURES.iter().map(|(name, _)| *name).chain(Gate::all().map(Gate::name)).collect();
        for name in lists.into_iter().flat_map(str::split_whitespace) {
            assert!(seen.insert(name), "{name}");
        }
    }
}
