//! Gives the containers of a new pod their devices and exclusive CPUs: all of them, or none.

use std::collections::BTreeSet;
use std::time::Duration;

use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::time::Instant;

use super::checkpoint::{self, Allocation, Assignments, Record};
use super::cpu::{self, CpuSet};
use super::{Devices, dra};
use crate::rejection::Rejection;
use crate::spec::{self, has_final_phase};

/// How long a pod waits for a plugin that has not registered since the kubelet started, or for what a
/// pod that is being removed still has. A rejection is final.
const WAIT: Duration = Duration::from_secs(120);
const WAIT_POLL: Duration = Duration::from_millis(250);

/// Why a pod does not get what it asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Denial {
    /// It may succeed shortly.
    NotYet(String),
    /// Waiting would not help.
    Never(String),
    /// It asks for a part of a core under `full-pcpus-only`.
    Unaligned(String),
}

impl Devices {
    /// Allocates what the pod lacks, and stores it. Idempotent and cancel-safe.
    pub(crate) async fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        let pod_spec = spec::of(pod);
        let mut containers = spec::init(pod_spec).iter().chain(&pod_spec.containers);
        if !containers
            .any(|one| !self.missing_devices(pod, one).is_empty() || self.missing_cpus(pod, one) > 0)
        {
            return Ok(());
        }
        let deadline = Instant::now() + WAIT;
        loop {
            match self.allocate(pod).await {
                Ok(()) => return Ok(()),
                Err(Denial::NotYet(_)) if Instant::now() < deadline => tokio::time::sleep(WAIT_POLL).await,
                Err(Denial::NotYet(cause) | Denial::Never(cause)) => {
                    let message = format!("Allocate failed due to {cause}, which is unexpected");
                    return Err(Rejection::new("UnexpectedAdmissionError", message));
                }
                Err(Denial::Unaligned(message)) => return Err(Rejection::new("SMTAlignmentError", message)),
            }
        }
    }

    /// The resources of device plugins that the container asks for and does not have, with their counts.
    pub(super) fn missing_devices(&self, pod: &Pod, container: &Container) -> Vec<(String, usize)> {
        let limits = api::pod::parsed(container.resources.as_ref().and_then(|own| own.limits.as_ref()));
        let record = self.0.checkpoint.read();
        let has = record.container(pod.uid(), &container.name);
        let inventory = self.0.inventory.lock();
        let missing = limits.into_iter().filter(|(name, count)| {
            !count.is_zero()
                && inventory.knows(name)
                && !has.is_some_and(|has| has.devices.contains_key(name))
                && !dra::extended_requests(pod).any(|request| request.resource_name == *name)
        });
        missing.map(|(name, count)| (name, usize::try_from(count.value()).unwrap_or(usize::MAX))).collect()
    }

    fn missing_cpus(&self, pod: &Pod, container: &Container) -> usize {
        let record = self.0.checkpoint.read();
        let has = record.container(pod.uid(), &container.name).is_some_and(|has| !has.cpus.is_empty());
        if self.0.cpus.is_none() || has { 0 } else { cpu::exclusive_count(pod, container) }
    }

    async fn allocate(&self, pod: &Pod) -> Result<(), Denial> {
        let _allocating = self.0.allocating.lock().await;
        // A draft: nothing is stored unless every container is served.
        let mut draft = Record::clone(&self.0.checkpoint.read());
        let pod_spec = spec::of(pod);
        for container in spec::init(pod_spec).iter().chain(&pod_spec.containers) {
            let own = draft.pods.get(pod.uid()).cloned().unwrap_or_default();
            let mut assignment = own.get(&container.name).cloned().unwrap_or_default();
            for (resource, count) in self.missing_devices(pod, container) {
                let reusable = reusable(pod, container, &own, |one| ids(one, &resource));
                let allocation = self.allocate_devices(&draft, &resource, count, reusable).await?;
                assignment.devices.insert(resource, allocation);
            }
            if let Some(policy) = &self.0.cpus
                && let count @ 1.. = self.missing_cpus(pod, container)
            {
                let reusable = CpuSet::from_iter(reusable(pod, container, &own, |one| (*one.cpus).clone()));
                assignment.cpus =
                    policy.allocate(&draft, &reusable, count).map_err(|denial| match denial {
                        Denial::Never(cause) => {
                            self.shortage(draft.holders(|one| !one.cpus.is_empty()), cause)
                        }
                        other => other,
                    })?;
            }
            if assignment != checkpoint::Assignment::default() {
                draft
                    .pods
                    .entry(pod.uid().to_owned())
                    .or_default()
                    .insert(container.name.clone(), assignment);
            }
        }
        let stored =
            self.0.checkpoint.update(|record| record.pods.extend(draft.pods.remove_entry(pod.uid())));
        self.0.shared_pool_changed.notify_one();
        stored.map_err(|error| Denial::Never(checkpoint::unsaved(error)))
    }

    async fn allocate_devices(
        &self,
        draft: &Record,
        resource: &str,
        count: usize,
        reusable: BTreeSet<String>,
    ) -> Result<Allocation, Denial> {
        let (plugin, healthy) = self.0.inventory.lock().offer(resource)?;
        let taken: BTreeSet<_> = draft.assignments().flat_map(|one| ids(one, resource)).collect();
        let free = &healthy - &taken;
        let reused: BTreeSet<_> = reusable.intersection(&healthy).take(count).cloned().collect();
        let needed = count - reused.len();
        if free.len() < needed {
            let cause = format!(
                "requested number of devices unavailable for {resource}. Requested: {needed}, Available: {}",
                free.len()
            );
            return Err(self.shortage(draft.holders(|one| one.devices.contains_key(resource)), cause));
        }
        let preferred = if needed == 0 {
            Vec::new()
        } else {
            plugin.preferred(&(&free | &reused), &reused, count).await.map_err(Denial::Never)?
        };
        let ids = choose(reused, &preferred, &free, count);
        let _timer = crate::metrics::DEVICE_ALLOCATION_SECONDS.with_label_values(&[resource]).start_timer();
        plugin.allocate(ids, &self.0.boot_id).await.map_err(Denial::Never)
    }

    /// The scheduler stops counting a force-deleted pod before its containers have ended.
    fn shortage(&self, holders: Vec<&str>, cause: String) -> Denial {
        let pods = self.wanted_pods();
        let is_leaving = |uid: &str| {
            pods.iter()
                .find(|pod| pod.uid() == uid)
                .is_none_or(|pod| pod.is_terminating() || has_final_phase(pod))
        };
        if holders.into_iter().any(is_leaving) { Denial::NotYet(cause) } else { Denial::Never(cause) }
    }
}

fn ids(assignment: &checkpoint::Assignment, resource: &str) -> BTreeSet<String> {
    assignment.devices.get(resource).map(|allocation| allocation.ids.clone()).unwrap_or_default()
}

/// What the pod's init containers have, less what the containers have that run at the same time as this one.
fn reusable<T: Ord>(
    pod: &Pod,
    container: &Container,
    own: &Assignments,
    of: impl Fn(&checkpoint::Assignment) -> BTreeSet<T>,
) -> BTreeSet<T> {
    let earlier = spec::init(spec::of(pod)).iter().take_while(|init| init.name != container.name);
    let finished: Vec<_> = earlier.filter(|init| !spec::is_sidecar(init)).map(|init| &init.name).collect();
    let (over, running): (Vec<_>, Vec<_>) = own.iter().partition(|(name, _)| finished.contains(name));
    let busy: BTreeSet<T> = running.into_iter().flat_map(|(_, one)| of(one)).collect();
    over.into_iter().flat_map(|(_, one)| of(one)).filter(|item| !busy.contains(item)).collect()
}

/// Fills `chosen` up to `count`: with the plugin's preference as far as it is free, then in the order of IDs.
fn choose(
    mut chosen: BTreeSet<String>,
    preferred: &[String],
    free: &BTreeSet<String>,
    count: usize,
) -> BTreeSet<String> {
    for id in preferred.iter().filter(|id| free.contains(*id)).chain(free) {
        if chosen.len() < count {
            chosen.insert(id.clone());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preference_counts_as_far_as_it_is_free() {
        let set = |ids: &str| ids.chars().map(String::from).collect::<BTreeSet<_>>();
        for (reused, preferred, count, expected) in [
            ("", "", 2, "ab"),
            ("", "c", 2, "ac"),
            ("", "xcc", 1, "c"),
            ("r", "rcb", 2, "cr"),
            ("r", "a", 1, "r"),
        ] {
            let preferred: Vec<_> = preferred.chars().map(String::from).collect();
            assert_eq!(choose(set(reused), &preferred, &set("abc"), count), set(expected), "{preferred:?}");
        }
    }
}
