//! The CPU manager's static policy: exclusive CPUs and the shared pool. Upstream: `cm/cpumanager`.

mod set;
mod topology;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use tracing::{debug, warn};

use super::flags::PolicyOption;
use super::state::{Assignment, Checkpoint, DeviceState};
use super::topology::{NumaMask, Supply, mask};
use super::{AllocationError, Flags, Inner};
use crate::cri::labels::{CONTAINER_NAME, POD_UID};
use crate::cri::message::{
    ContainerState, LinuxContainerResources, ListContainersRequest, UpdateContainerResourcesRequest,
};
use crate::cri::{CriResult, Runtime};
use crate::error::Result;
use crate::spec;
use topology::Topology;

pub(super) use set::CpuSet;
#[cfg(test)]
pub(super) use topology::test_sysfs;

/// Where the kernel describes the CPUs.
pub(super) const SYSFS: &str = "/sys/devices/system/cpu";

/// The static policy on this machine.
#[derive(Debug)]
pub(super) struct Policy {
    topology: Topology,
    /// Never exclusive, so that the system has somewhere to run.
    reserved: CpuSet,
    whole_cores_only: bool,
    strict_reservation: bool,
    placement: Placement,
    reconcile_period: Duration,
}

/// How a container's CPUs are chosen among the free ones.
#[derive(Clone, Copy, Debug)]
enum Placement {
    Packed,
    AcrossNumaNodes,
    ByUncoreCache,
}

impl Policy {
    /// `None` for the policy `none`. Without `--reserved-cpus`, `reserved_milli` is rounded up to CPUs.
    pub(super) fn new(flags: &Flags, sysfs: &Path, reserved_milli: i64) -> Result<Option<Self>> {
        let is_static = flags.cpu_manager_policy == "static";
        let named = flags.reserved_cpus.clone().unwrap_or_default();
        if !is_static && !flags.cpu_manager_policy_options.is_empty() {
            return Err("--cpu-manager-policy-options needs --cpu-manager-policy=static".into());
        }
        if !is_static && named.is_empty() {
            return Ok(None);
        }
        let topology = Topology::read(sysfs)?;
        let all = topology.all();
        if !named.is_subset(&all) {
            return Err(format!("--reserved-cpus {named} is not among the online CPUs {all}").into());
        }
        let count = usize::try_from(reserved_milli).unwrap_or_default().div_ceil(1000);
        let reserved = if named.is_empty() { topology.take(&all, count) } else { named };
        if reserved.is_empty() {
            let remedy = "give --reserved-cpus, or cpu in --kube-reserved or --system-reserved";
            return Err(format!("the static policy needs a reserved CPU: {remedy}").into());
        }
        let strict_reservation = flags.has(PolicyOption::StrictCpuReservation);
        if strict_reservation && reserved == all {
            return Err(format!("strict-cpu-reservation of {reserved} leaves no CPU for pods").into());
        }
        let across_numa_nodes = flags.has(PolicyOption::DistributeAcrossNuma);
        let placement = match (across_numa_nodes, flags.has(PolicyOption::AlignByUncoreCache)) {
            (false, false) => Placement::Packed,
            (true, false) => Placement::AcrossNumaNodes,
            (false, true) => Placement::ByUncoreCache,
            (true, true) => {
                let options = "distribute-cpus-across-numa and prefer-align-cpus-by-uncorecache";
                return Err(format!("{options} exclude each other").into());
            }
        };
        Ok(is_static.then(|| Self {
            topology,
            reserved,
            whole_cores_only: flags.has(PolicyOption::FullPhysicalCpusOnly),
            strict_reservation,
            placement,
            reconcile_period: flags.cpu_manager_reconcile_period,
        }))
    }

    /// The CPUs that can be exclusive.
    pub(super) fn assignable(&self) -> CpuSet {
        self.topology.all().without(&self.reserved)
    }

    /// Where a container runs: on its own CPUs, or in the shared pool.
    pub(super) fn cpuset(&self, record: &DeviceState, uid: &str, container: &str) -> CpuSet {
        let own = record.container(uid, container).map(|own| own.cpus.clone()).filter(|own| !own.is_empty());
        let pool = if self.strict_reservation { self.assignable() } else { self.topology.all() };
        own.unwrap_or_else(|| pool.without(&exclusive(record)))
    }

    /// The CPUs, for the topology manager.
    pub(super) fn supply(&self, record: &DeviceState, reusable: &CpuSet) -> Supply {
        let (free, mut supply) =
            (self.usable(&self.assignable().without(&exclusive(record))), Supply::default());
        for (node, cpus) in &self.topology.numa_nodes {
            cpus.iter().for_each(|cpu| supply.add(mask([*node]), free.contains(cpu), reusable.contains(cpu)));
        }
        supply
    }

    /// Chooses exclusive CPUs: those of the pod's finished init containers, then those within `affinity`, then any.
    pub(super) fn allocate(
        &self,
        record: &DeviceState,
        reusable: &CpuSet,
        count: usize,
        affinity: Option<NumaMask>,
    ) -> Result<CpuSet, AllocationError> {
        let unassigned = self.assignable().without(&exclusive(record));
        let (free, threads) = (self.usable(&unassigned), self.granularity());
        if !count.is_multiple_of(threads) {
            return Err(AllocationError::Unaligned(format!(
                "SMT Alignment Error: requested {count} cpus not multiple cpus per core = {threads}"
            )));
        }
        let reused = self.topology.take(reusable, count);
        let needed = count - reused.len();
        // An empty cpuset would mean all CPUs to the runtime, so the shared pool keeps one.
        let available = free.len().min(unassigned.len().saturating_sub(self.strict_reservation.into()));
        if available < needed {
            return Err(AllocationError::Permanent(format!(
                "not enough cpus available to satisfy request: requested={count}, available={}",
                available + reused.len()
            )));
        }
        let nodes = self.topology.numa_nodes.iter();
        let nodes = nodes.filter(|(node, _)| affinity.is_none_or(|affinity| affinity & mask([**node]) != 0));
        let local = nodes.flat_map(|(_, cpus)| cpus.intersection(&free).copied()).collect();
        let aligned = self.take(&local, needed);
        Ok(reused.with(&aligned).with(&self.take(&free.without(&aligned), needed - aligned.len())))
    }

    /// The number of CPUs of which a request must be a multiple.
    fn granularity(&self) -> usize {
        self.topology.cores().map(|core| core.len()).max().filter(|_| self.whole_cores_only).unwrap_or(1)
    }

    /// The `unassigned` CPUs that a container may get.
    fn usable(&self, unassigned: &CpuSet) -> CpuSet {
        let cores = self.topology.cores().filter(|core| !self.whole_cores_only || core.is_subset(unassigned));
        cores.flat_map(|core| core.intersection(unassigned).copied()).collect()
    }

    fn take(&self, free: &CpuSet, count: usize) -> CpuSet {
        match self.placement {
            Placement::Packed => self.topology.take(free, count),
            Placement::AcrossNumaNodes => self.topology.take_distributed(free, count, self.granularity()),
            Placement::ByUncoreCache => self.topology.take_by_cache(free, count),
        }
    }
}

fn exclusive(record: &DeviceState) -> CpuSet {
    record.assignments().flat_map(|one| one.cpus.iter().copied()).collect()
}

/// How many exclusive CPUs a container gets: its request, if that is an integer and the pod is Guaranteed.
pub(super) fn exclusive_count(pod: &Pod, container: &Container) -> usize {
    let requests = api::pod::parsed(container.resources.as_ref().and_then(|own| own.requests.as_ref()));
    let milli = requests.get("cpu").map_or(0, |cpu| cpu.milli());
    let own = spec::of(pod).resources.iter().flat_map(|own| [&own.requests, &own.limits]);
    let pod_level = own.flatten().any(|amounts| !amounts.is_empty());
    let is_due = spec::qos(pod) == "Guaranteed" && !pod_level && milli % 1000 == 0;
    if is_due { usize::try_from(milli / 1000).unwrap_or_default() } else { 0 }
}

/// Moves containers to the shared pool whose CPUs are now offline or reserved, or whose policy is gone.
pub(super) fn drop_invalid(policy: Option<&Policy>, record: &mut DeviceState) {
    let assignable = policy.map(Policy::assignable).unwrap_or_default();
    record.pods.retain(|uid, containers| {
        for (container, one) in containers.iter_mut().filter(|(_, one)| !one.cpus.is_subset(&assignable)) {
            warn!(uid, container, cpus = %one.cpus, "moving a container to the shared pool: its exclusive CPUs are no longer assignable");
            one.cpus = CpuSet::default();
        }
        containers.retain(|_, one| *one != Assignment::default());
        !containers.is_empty()
    });
}

/// Keeps running containers on their CPUs. The period catches one that started during a change.
pub(super) async fn reconcile(inner: Arc<Inner>) {
    let (Some(policy), Some(runtime)) = (&inner.cpus, &inner.runtime) else { return };
    let mut applied = HashMap::new();
    loop {
        if let Err(error) = apply_cpusets(&inner.checkpoint, policy, &**runtime, &mut applied).await {
            debug!(%error, "cannot list containers to set their CPUs");
        }
        tokio::select! {
            () = tokio::time::sleep(policy.reconcile_period) => {}
            () = inner.shared_pool_changed.notified() => {}
        }
    }
}

/// Updates running containers' cpusets. `applied` has the last confirmed one, by container ID.
async fn apply_cpusets(
    checkpoint: &Checkpoint,
    policy: &Policy,
    runtime: &dyn Runtime,
    applied: &mut HashMap<String, CpuSet>,
) -> CriResult<()> {
    let mut containers = runtime.list_containers(ListContainersRequest::default()).await?.containers;
    containers.retain(|container| container.state == ContainerState::ContainerRunning as i32);
    applied.retain(|id, _| containers.iter().any(|container| container.id == *id));
    for container in containers {
        let labels = &container.labels;
        let Some((uid, name)) = labels.get(POD_UID).zip(labels.get(CONTAINER_NAME)) else { continue };
        let cpus = policy.cpuset(&checkpoint.read(), uid, name);
        if applied.get(&container.id) == Some(&cpus) {
            continue;
        }
        let request = UpdateContainerResourcesRequest {
            container_id: container.id.clone(),
            linux: Some(LinuxContainerResources { cpuset_cpus: cpus.to_string(), ..Default::default() }),
            ..Default::default()
        };
        applied.remove(&container.id);
        match runtime.update_container_resources(request).await {
            Ok(_) => drop(applied.insert(container.id, cpus)),
            Err(error) => {
                warn!(container = container.id, %error, "cannot update the cpuset of a container")
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(arguments: &str, reserved_milli: i64) -> Result<Option<Policy>> {
        Policy::new(&Flags::parse(arguments).unwrap(), test_sysfs().path(), reserved_milli)
    }

    #[test]
    fn the_static_policy_needs_a_reservation_that_the_machine_has() {
        for (arguments, message) in [
            ("--cpu-manager-policy=static", "needs a reserved CPU"),
            ("--reserved-cpus=7-8", "not among the online CPUs 0-7"),
            ("--cpu-manager-policy-options=full-pcpus-only=true", "needs --cpu-manager-policy=static"),
        ] {
            assert!(policy(arguments, 0).unwrap_err().to_string().contains(message), "{arguments}");
        }
        assert!(policy("--reserved-cpus=0", 1000).unwrap().is_none());
        assert_eq!(policy("--cpu-manager-policy=static", 1100).unwrap().unwrap().reserved.to_string(), "0,4");
    }

    #[test]
    fn options_narrow_what_is_given_out() {
        let (record, none) = (DeviceState::default(), CpuSet::default());
        let with = |option: &str| {
            let flags = "--cpu-manager-policy=static --reserved-cpus=0 --cpu-manager-policy-options";
            policy(&format!("{flags}={option}=true"), 0).unwrap().unwrap()
        };
        let whole = with("full-pcpus-only");
        assert!(matches!(whole.allocate(&record, &none, 1, None), Err(AllocationError::Unaligned(_))));
        assert_eq!(whole.allocate(&record, &none, 6, None).unwrap().to_string(), "1-3,5-7");
        let spread = with("distribute-cpus-across-numa");
        assert_eq!(spread.allocate(&record, &none, 6, None).unwrap().to_string(), "1-6");
        let strict = with("strict-cpu-reservation");
        assert_eq!(strict.cpuset(&record, "pod", "c").to_string(), "1-7");
        assert!(
            strict.allocate(&record, &none, 6, None).is_ok()
                && strict.allocate(&record, &none, 7, None).is_err()
        );
    }
}
