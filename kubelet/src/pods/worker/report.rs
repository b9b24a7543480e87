//! Generates and reports a pod's status, also during slow operations. Upstream: `generateAPIPodStatus`.

use std::convert::Infallible;
use std::sync::Arc;

use client::Object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tracing::{info, warn};

use super::PodWorker;
use crate::cri::observed::Observed;
use crate::metrics;
use crate::pods::in_flight::InFlight;
use crate::pods::interrupt::{self};
use crate::pods::pod_volumes::PodVolumes;
use crate::spec::DesiredState;
use crate::status::manager::Report;
use crate::status::{self, terminations};

/// The delay between reads of the runtime during a slow operation.
const REPORT_RETRY: SignedDuration = SignedDuration::from_secs(1);

impl PodWorker {
    /// Syncs probes and exit watches with the running containers, and generates the pod's status.
    pub(super) fn generate_status(&mut self, pod: &Arc<Pod>, observed: &Observed) -> PodStatus {
        let published = pod.status.clone().unwrap_or_default();
        let old = self.status.as_ref().unwrap_or(&published);
        let ended = self.is_ending(pod);
        if ended {
            self.probes.only_readiness();
        }
        self.exits.sync_watches(observed);
        self.probes.sync_workers(pod, observed, old);
        let mut status = status::generate(&status::StatusInputs {
            pod: &self.admission.allocated(pod),
            old,
            unactuated: &self.admission.unactuated,
            observed,
            failures: &self.failures,
            probe_results: &|id| self.probes.results(id),
            node_addresses: &self.shared.node.addresses,
            runtime: &self.shared.node.runtime,
            ended,
            now: Timestamp::now(),
        });
        if self.shared.settings.suspend_pods {
            status::conditions::mark_suspended(pod, old, &mut status, Timestamp::now());
        }
        self.admission.add_conditions(&mut status);
        self.shared.devices.add_status(pod, &mut status);
        terminations::count(old, &status);
        status
    }

    /// Passes a status to the status manager.
    pub(super) fn report(&mut self, status: PodStatus, may_run: bool) {
        let runs = |status: Option<&PodStatus>| {
            status.is_some_and(|status| status.phase.as_deref() == Some("Running"))
        };
        if self.status.is_some() && runs(Some(&status)) && !runs(self.status.as_ref()) {
            metrics::POD_START_SECONDS.observe(self.seen_at.elapsed().as_secs_f64());
        }
        self.status = Some(status.clone());
        let finished = self.released;
        self.reports.send_replace(Report { status: Some(status), may_run, finished });
        self.shared.node.pods_changed.send_replace(());
    }

    /// Reports the status of a pod whose containers may still run.
    pub(super) fn report_observed(&mut self, pod: &Arc<Pod>, observed: &Observed) {
        let status = self.generate_status(pod, observed);
        self.report(status, true);
    }

    /// Reports the final status of a pod whose containers have all stopped.
    pub(super) fn finish(&mut self, pod: &Pod, mut status: PodStatus) {
        let now = Timestamp::now();
        status::terminate(pod, &mut status, now);
        if let Some(eviction) = &self.eviction {
            status::disruption::mark_evicted(pod, &mut status, eviction, now);
        } else if self.is_shut_down {
            status::disruption::mark_shutdown(pod, &mut status, now);
        }
        info!(pod = %pod.key(), phase = status.phase, "pod terminated");
        self.report_terminal(status);
    }

    /// Reports a terminal status and releases the pod's allocation.
    pub(super) fn report_terminal(&mut self, status: PodStatus) {
        self.shared.allocations.release(&self.uid);
        self.ended = true;
        self.storage = PodVolumes::new(self.wake.clone());
        self.report(status, false);
    }

    /// Keeps the status current during a slow operation. Consumes wake-ups, so the caller must sync again.
    pub(super) async fn while_reporting<T>(
        &mut self,
        in_flight: &InFlight<'_>,
        operation: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            biased;
            result = operation => result,
            never = self.report_changes(in_flight) => match never {},
        }
    }

    async fn report_changes(&mut self, in_flight: &InFlight<'_>) -> Infallible {
        let (mut updates, mut retry_at) = (self.desired.clone(), None);
        loop {
            if in_flight.instances().any(|one| one.is_running()) {
                // No event marks the end of `QUICK_RESTART`.
                retry_at = Some(Timestamp::now() + REPORT_RETRY);
            }
            tokio::select! {
                Ok(()) = updates.changed() => {}
                () = self.wake.notified() => {}
                () = interrupt::sleep_until(retry_at.take()) => {}
            }
            let DesiredState::Run(pod) = updates.borrow_and_update().clone() else { continue };
            if self.is_ending(&pod) && !in_flight.is_empty() {
                // The operation is about to be interrupted; a masked view must not decide the final phase.
                continue;
            }
            match self.observe().await {
                Ok(observed) => {
                    // A new generation counts as observed only together with the response to its resize.
                    self.admission.defer_resize(&pod);
                    let pod = self.admission.shared_allocated(&pod);
                    self.report_observed(&pod, &in_flight.mask(observed));
                }
                Err(error) => {
                    warn!(uid = self.uid, %error, "cannot read the pod from the runtime");
                    retry_at = Some(Timestamp::now() + REPORT_RETRY);
                }
            }
        }
    }
}
