//! The flags for device plugins, CPUs and their NUMA alignment.

use std::path::PathBuf;
use std::time::Duration;

use process::flags::duration;

use super::cpu::CpuSet;

/// The default of `max-allowable-numa-nodes`, and its minimum.
pub(super) const DEFAULT_MAX_NUMA_NODES: usize = 8;

/// The flags of the device, CPU and topology managers.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "devices")]
pub(crate) struct Flags {
    /// Directory of kubelet.sock and device plugins' sockets. It does not follow --root-dir.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet/device-plugins")]
    pub(super) device_plugin_dir: PathBuf,
    /// CPU manager policy. With static, Guaranteed pods' containers that request whole CPUs get them exclusively.
    #[arg(long, value_name = "POLICY", default_value = "none", value_parser = ["none", "static"])]
    pub(super) cpu_manager_policy: String,
    /// Options of the static CPU manager policy: full-pcpus-only, strict-cpu-reservation, distribute-cpus-across-numa,
    /// prefer-align-cpus-by-uncorecache.
    #[arg(long, value_name = "NAME=BOOL,...", value_delimiter = ',', value_parser = policy_option)]
    pub(super) cpu_manager_policy_options: Vec<(PolicyOption, bool)>,
    /// How often the static CPU manager policy reconciles the cpusets of running containers.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = period)]
    pub(super) cpu_manager_reconcile_period: Duration,
    /// CPUs kept for the system, as 0-1,4. Overrides the cpu of --kube-reserved and --system-reserved.
    #[arg(long, value_name = "CPUS")]
    pub(super) reserved_cpus: Option<CpuSet>,
    /// How strictly exclusive CPUs and devices are aligned by NUMA node.
    #[arg(long, value_name = "POLICY", default_value = "none", ignore_case = true)]
    pub(super) topology_manager_policy: TopologyPolicy,
    /// Whether each container is aligned by itself, or all containers of a pod together.
    #[arg(long, value_name = "SCOPE", default_value = "container")]
    pub(super) topology_manager_scope: TopologyScope,
    /// Options of the topology manager: prefer-closest-numa-nodes, max-allowable-numa-nodes.
    #[arg(long, value_name = "NAME=VALUE,...", value_delimiter = ',', value_parser = topology_option)]
    pub(super) topology_manager_policy_options: Vec<TopologyOption>,
    /// Memory manager policy. Only None is supported.
    #[arg(long, value_name = "POLICY", default_value = "None", value_parser = only_none)]
    memory_manager_policy: String,
}

/// An option of the static policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PolicyOption {
    /// A container gets whole physical cores or is rejected.
    FullPhysicalCpusOnly,
    /// Reserved CPUs are not in the shared pool.
    StrictCpuReservation,
    /// A container that needs several NUMA nodes gets an equal number of CPUs on each.
    DistributeAcrossNuma,
    /// A container's CPUs share as few last-level caches as possible.
    AlignByUncoreCache,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum TopologyPolicy {
    None,
    BestEffort,
    Restricted,
    SingleNumaNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum TopologyScope {
    Container,
    Pod,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum TopologyOption {
    PreferClosestNumaNodes(bool),
    MaxAllowableNumaNodes(usize),
}

impl Flags {
    /// Whether the topology manager has a scope or options, but no policy.
    pub(crate) fn has_unused_topology_flags(&self) -> bool {
        self.topology_manager_policy == TopologyPolicy::None
            && (self.topology_manager_scope == TopologyScope::Pod
                || !self.topology_manager_policy_options.is_empty())
    }

    /// How many CPUs `--reserved-cpus` names, if any.
    pub(crate) fn reserved_cpu_count(&self) -> Option<usize> {
        self.reserved_cpus.as_ref().map(|cpus| cpus.len()).filter(|count| *count > 0)
    }

    /// Whether a policy option is on; the last value given wins.
    pub(super) fn has(&self, option: PolicyOption) -> bool {
        self.cpu_manager_policy_options.iter().rfind(|(name, _)| *name == option).is_some_and(|(_, on)| *on)
    }
}

fn policy_option(text: &str) -> Result<(PolicyOption, bool), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let option = match name.trim() {
        "full-pcpus-only" => PolicyOption::FullPhysicalCpusOnly,
        "strict-cpu-reservation" => PolicyOption::StrictCpuReservation,
        "distribute-cpus-across-numa" => PolicyOption::DistributeAcrossNuma,
        "prefer-align-cpus-by-uncorecache" => PolicyOption::AlignByUncoreCache,
        other => return Err(unsupported(other)),
    };
    Ok((option, boolean(name, value)?))
}

fn topology_option(text: &str) -> Result<TopologyOption, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    match name.trim() {
        "prefer-closest-numa-nodes" => boolean(name, value).map(TopologyOption::PreferClosestNumaNodes),
        "max-allowable-numa-nodes" => match value.trim().parse() {
            Ok(max @ DEFAULT_MAX_NUMA_NODES..) => Ok(TopologyOption::MaxAllowableNumaNodes(max)),
            _ => Err(format!("{name} must be a number of at least {DEFAULT_MAX_NUMA_NODES}")),
        },
        other => Err(unsupported(other)),
    }
}

fn unsupported(option: &str) -> String {
    format!("the option {option:?} is not supported; --help lists those that are")
}

fn boolean(name: &str, value: &str) -> Result<bool, String> {
    match value.trim().to_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(format!("write {name}=true or {name}=false")),
    }
}

fn period(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|period| !period.is_zero()).ok_or_else(|| "it must be above 0".to_owned())
}

fn only_none(text: &str) -> Result<String, String> {
    if text.eq_ignore_ascii_case("none") {
        Ok(text.to_owned())
    } else {
        Err(format!("the policy {text:?} is not supported: this kubelet does not pin memory to NUMA nodes"))
    }
}

#[cfg(test)]
impl Flags {
    pub(super) fn parse(arguments: &str) -> Result<Self, clap::Error> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("kubelet"));
        let matches =
            command.try_get_matches_from(["kubelet"].into_iter().chain(arguments.split_whitespace()))?;
        <Self as clap::FromArgMatches>::from_arg_matches(&matches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_values_are_rejected_by_name() {
        for (arguments, message) in [
            ("--cpu-manager-policy=dynamic", "dynamic"),
            ("--cpu-manager-policy-options=align-by-socket=true", r#""align-by-socket" is not supported"#),
            ("--cpu-manager-policy-options=full-pcpus-only", "full-pcpus-only=true"),
            ("--cpu-manager-reconcile-period=0", "above 0"),
            ("--topology-manager-policy-options=closest=true", r#""closest" is not supported"#),
            ("--memory-manager-policy=Static", r#""Static" is not supported"#),
            ("--reserved-cpus=3-1", "3-1"),
        ] {
            let error = Flags::parse(arguments).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        assert_eq!(Flags::parse("--reserved-cpus=0-1,4").unwrap().reserved_cpu_count(), Some(3));
        assert_eq!(Flags::parse("--reserved-cpus=").unwrap().reserved_cpu_count(), None);
    }
}
