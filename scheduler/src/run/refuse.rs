//! Tells a pod's owner why it must wait, and makes room for it if that is possible.

use std::sync::Arc;

use client::{Error, EventType, Object, PatchKind, reference};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{NAME, Scheduler};
use crate::cache::{Snapshot, nominated_node};
use crate::devices::extended::is_generated;
use crate::framework::{Diagnosis, Event};
use crate::node::PodInfo;
use crate::plugins::dynamic_resources;
use crate::preemption::{Preemption, plan};

/// What there is to say about a pod that fits nowhere.
pub(super) struct Refusal {
    /// Of the `PodScheduled` condition.
    reason: &'static str,
    message: String,
    /// The plugins that said no.
    by: Vec<&'static str>,
    /// Where room is being made, by asking these less important pods to go.
    nominated: Option<String>,
    victims: Vec<Arc<PodInfo>>,
    /// A resource claim of the pod that must give up its devices.
    obstacle: Option<Arc<ResourceClaim>>,
}

impl Refusal {
    /// A plugin failed, or the pod could not be bound to the node that was found.
    pub(super) fn error(message: String) -> Self {
        Self {
            reason: "SchedulerError",
            message,
            by: Vec::new(),
            nominated: None,
            victims: Vec::new(),
            obstacle: None,
        }
    }
}

impl Scheduler {
    /// Finds out why the pod must wait, and reserves room for it if less important pods are in its way.
    pub(super) fn turn_down(&self, pod: &Arc<PodInfo>, snapshot: &Snapshot, diagnosis: Diagnosis) -> Refusal {
        let mut message = diagnosis.message();
        if diagnosis.error.is_some() {
            if self.shared.while_taken(pod, |cluster| cluster.nominate(None, pod)) == Some(true) {
                self.shared.wake(Event::PodGone);
            }
            return Refusal::error(message);
        }
        let (nominated, victims, text) =
            match plan(&self.plugins, pod, snapshot, &diagnosis, &self.budgets.list()) {
                Preemption::Remove { node, victims } => (Some(node), victims, None),
                Preemption::Useless(text) => (None, Vec::new(), Some(text)),
                Preemption::Ineligible(text) => {
                    (nominated_node(&pod.pod).map(str::to_owned), Vec::new(), Some(text))
                }
            };
        // While room is made for the pod, its devices are of use where they are.
        let obstacle = dynamic_resources::obstacle(pod, snapshot, &diagnosis).filter(|_| nominated.is_none());
        if let Some(text) = text.filter(|_| diagnosis.nodes > 0) {
            // What upstream's resource-claim plugin has to say of every pod comes first.
            let start = match &obstacle {
                _ if diagnosis.ended_early() => "",
                Some(claim) if is_generated(claim) => "deletion of ResourceClaim completed, ",
                Some(_) => "deallocation of ResourceClaim completed, ",
                None if diagnosis.refusal.is_none() && dynamic_resources::applies(pod, &snapshot.devices) => {
                    "still not schedulable, "
                }
                None => "no new claims to deallocate, ",
            };
            message = format!("{message} {start}{text}");
        }
        if self.shared.while_taken(pod, |cluster| cluster.nominate(nominated.as_deref(), pod)) == Some(true) {
            self.shared.wake(Event::PodGone);
        }
        Refusal {
            reason: "Unschedulable",
            message,
            by: diagnosis.plugins.into_iter().collect(),
            nominated,
            victims,
            obstacle,
        }
    }

    /// Says why the pod waits, and asks its victims to go.
    pub(super) async fn refuse(&self, pod: &PodInfo, refusal: Refusal) {
        let message = &refusal.message;
        let turn = self.calls.acquire().await;
        debug!(pod = %pod.key, message, "does not fit");
        self.recorder.event(reference(&*pod.pod), EventType::Warning, "FailedScheduling", message.as_str());
        let result = async {
            self.note_refusal(pod, &refusal).await?;
            // After the note, which proves that the pod still waits and tells our successor for whom they go.
            for victim in &refusal.victims {
                self.preempt(victim, pod, refusal.nominated.as_deref().unwrap_or_default()).await?;
            }
            if let Some(claim) = &refusal.obstacle {
                Box::pin(self.deallocate(ResourceClaim::clone(claim), pod)).await?;
            }
            Ok::<_, Error>(())
        };
        let by = match result.await {
            Ok(()) => refusal.by,
            Err(error) => {
                if !error.is_not_found() && !error.is_conflict() {
                    warn!(pod = %pod.key, %error, "cannot update the pod's condition or preempt for it");
                }
                Vec::new()
            }
        };
        drop(turn);
        self.shared.queue.lock().refused(pod, by, Instant::now());
        self.shared.news.notify_one();
    }

    async fn note_refusal(&self, pod: &PodInfo, refusal: &Refusal) -> Result<(), Error> {
        let (message, nominated) = (refusal.message.as_str(), refusal.nominated.as_deref());
        let status = pod.pod.status.as_ref();
        let mut conditions = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
        let before = conditions.find(|one| one.type_ == "PodScheduled" && one.status == "False");
        let generation = pod.pod.metadata.generation;
        let is_known = before.is_some_and(|before| {
            before.message.as_deref() == Some(message) && before.observed_generation == generation
        });
        let removes_nothing = refusal.victims.is_empty() && refusal.obstacle.is_none();
        if is_known && removes_nothing && nominated == nominated_node(&pod.pod) {
            return Ok(());
        }
        let since = before.and_then(|before| before.last_transition_time.clone());
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": refusal.reason, "message": message,
            "observedGeneration": generation,
            "lastTransitionTime": since.unwrap_or_else(|| Time(whole_seconds(Timestamp::now()))),
        });
        let status = json!({"conditions": [condition], "nominatedNodeName": nominated});
        // With the version: a pod that was bound meanwhile must not be reported as unscheduled.
        let metadata = json!({"uid": pod.pod.uid(), "resourceVersion": pod.pod.metadata.resource_version});
        let patch = json!({"metadata": metadata, "status": status});
        self.pods.patch_status(&pod.key, PatchKind::Strategic, &patch).await.map(|_| ())
    }

    /// Asks a less important pod to go, with its grace period.
    async fn preempt(&self, victim: &PodInfo, pod: &PodInfo, node: &str) -> Result<(), Error> {
        if victim.pod.is_terminating() {
            return Ok(());
        }
        let condition = json!({"metadata": {"uid": victim.pod.uid()}, "status": {"conditions": [{
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
            "message": format!("{NAME}: preempting to accommodate a higher priority pod"),
            "observedGeneration": victim.pod.metadata.generation,
            "lastTransitionTime": Time(whole_seconds(Timestamp::now())),
        }]}});
        let noted = self.pods.patch_status(&victim.key, PatchKind::Strategic, &condition).await.map(|_| ());
        let gone = match noted {
            Ok(()) => self.pods.delete(&victim.key, victim.pod.uid()).await,
            Err(error) => Err(error),
        };
        match gone {
            Ok(()) => {
                let message = format!("Preempted by pod {} on node {node}", pod.pod.uid());
                self.recorder.event(reference(&*victim.pod), EventType::Normal, "Preempted", message);
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

pub(super) fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
