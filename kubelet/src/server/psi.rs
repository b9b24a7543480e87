//! Pressure stall information (PSI) of the node and of cgroups (KEP-4205).

use std::fs::read_to_string;

use serde::Serialize;

use crate::node::cgroups::Group;

/// The resources, as both the kernel and the Summary API name them.
pub(super) const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];
/// The cgroup v2 hierarchy beside those of v1. It has no controllers, but accounts pressure.
const HYBRID_MOUNT: &str = "/sys/fs/cgroup/unified";

/// The stats of each of [`RESOURCES`] that the kernel accounts.
pub(super) type Pressure = [Option<PsiStats>; 3];

/// `PSIStats`: how long some tasks, and all tasks at once, waited for a resource.
#[derive(Debug, Serialize)]
pub(super) struct PsiStats {
    pub(super) some: PsiData,
    pub(super) full: PsiData,
}

/// `PSIData`. The averages are percentages of the last 10, 60 and 300 seconds.
#[derive(Debug, Default, Serialize)]
pub(super) struct PsiData {
    /// Microseconds, as upstream passes them on from cAdvisor.
    pub(super) total: u64,
    avg10: f64,
    avg60: f64,
    avg300: f64,
}

pub(super) fn of_node() -> Pressure {
    RESOURCES.map(|resource| parse(&read_to_string(format!("/proc/pressure/{resource}")).ok()?))
}

pub(super) fn of_cgroup(group: &Group<'_>) -> Pressure {
    RESOURCES.map(|resource| {
        let own = read_to_string(group.directory("memory")?.join(format!("{resource}.pressure")));
        parse(
            &own.or_else(|_| read_to_string(format!("{HYBRID_MOUNT}{}/{resource}.pressure", group.path)))
                .ok()?,
        )
    })
}

fn parse(text: &str) -> Option<PsiStats> {
    let data = |kind| {
        let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
        let field = |key| line.split(' ').find_map(|pair| pair.strip_prefix(key));
        let average = |key| field(key)?.parse().ok();
        let total = field("total=")?.parse().ok()?;
        Some(PsiData {
            total,
            avg10: average("avg10=")?,
            avg60: average("avg60=")?,
            avg300: average("avg300=")?,
        })
    };
    // Older kernels have no `full` line for the CPU.
    Some(PsiStats { some: data("some ")?, full: data("full ").unwrap_or_default() })
}
