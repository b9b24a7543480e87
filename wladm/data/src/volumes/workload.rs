//! A pod that exists, or one that a controller would create from its template.

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, Object, Target, WriteOptions};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController, ServiceAccount};
use serde_json::{Value, json};
use wladm_host::cluster::eviction::is_healthy;

use super::model::Volume;

const DRY_RUN_NAME: &str = "windlass-dry-run";
/// How the rejections of the ResourceQuota plugin begin, also upstream.
const QUOTA_REASONS: [&str; 3] = ["exceeded quota: ", "failed quota: ", "status unknown for quota: "];

#[derive(Clone)]
pub struct Workload {
    /// For messages, as in `the CronJob default/dump`.
    pub name: String,
    /// It has a `nodeName` only if a template sets one.
    pub pod: Pod,
    pub activity: Activity,
}

/// What a workload needs of a node's capacity, in the order in which that is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// It must fit by itself. It may be waiting its turn, or be the template of a running pod.
    Idle,
    /// All running pods must fit together.
    Running,
    /// A CronJob between two runs must fit beside the running pods.
    Periodic,
}

/// What a workload's own namespace says to its pods.
pub(crate) enum Admission {
    Admitted,
    /// Only a quota rejects a further pod, for this reason.
    OverQuota(String),
    /// Has the API server's message.
    Rejected(String),
}

impl Workload {
    pub(super) fn of_pod(pod: &Pod) -> Self {
        let mut pod = pod.clone();
        let node = pod.spec.get_or_insert_default().node_name.take();
        let is_running = node.is_some_and(|name| !name.is_empty()) && !pod.is_terminating();
        let activity = if is_running { Activity::Running } else { Activity::Idle };
        Self { name: format!("the pod {}", pod.key()), pod, activity }
    }

    /// The templates of all built-in controllers.
    pub(crate) async fn list(client: &Client, volumes: &[Volume]) -> Result<Vec<Self>> {
        let mut templates = Vec::new();
        for (kind, target) in controller_kinds() {
            for json in client.list(&target, &ListOptions::default()).await?.items {
                templates.extend(Self::of_controller(kind, &client::decode(&json)?, volumes)?);
            }
        }
        Ok(templates)
    }

    /// The pods that a controller may yet create. A StatefulSet has one for each ordinal that has a volume.
    pub(crate) fn of_controller(kind: &str, controller: &Value, volumes: &[Volume]) -> Result<Vec<Self>> {
        let metadata = &controller["metadata"];
        let is_revision = kind == "ReplicaSet"
            && items(&metadata["ownerReferences"]).any(|owner| owner["controller"] == true);
        if is_revision || has_ended(controller) {
            return Ok(Vec::new());
        }

        let key = Key::new(text(&metadata["namespace"]), text(&metadata["name"]));
        let spec = controller.pointer("/spec/jobTemplate/spec").unwrap_or(&controller["spec"]);
        let mut template = spec["template"].clone();
        template["metadata"]["namespace"] = metadata["namespace"].clone();
        template["metadata"]["name"] = DRY_RUN_NAME.into();
        // With a UID, it would pass for a pod that has been admitted.
        template["metadata"]["uid"] = Value::Null;

        let is_periodic = kind == "CronJob" && items(&controller["status"]["active"]).next().is_none();
        let activity = if is_periodic { Activity::Periodic } else { Activity::Idle };
        let claims = Vec::from_iter(
            items(&spec["volumeClaimTemplates"]).map(|claim| text(&claim["metadata"]["name"])),
        );
        let mut pods = replicas(&key, &template, &claims, volumes);
        if pods.is_empty() {
            pods.push(template);
        }

        let workload = |pod| {
            Ok(Self { name: format!("the {kind} {key}"), pod: api::decode::from_value(pod)?, activity })
        };
        pods.iter().map(workload).collect()
    }

    pub(crate) fn spec(&self) -> &PodSpec {
        self.pod.spec.as_ref().expect("the API server stores no pod or template without a spec")
    }

    /// Gives a template what admission would add to its pods, such as default requests, sidecars and pull secrets.
    pub(crate) async fn admit(&mut self, client: &Client) -> Result<Admission> {
        if !self.pod.uid().is_empty() {
            return Ok(Admission::Admitted);
        }

        let target = Target::of::<Pod>().in_namespace(self.pod.namespace());
        let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
        let error = match client.create(&target, serde_json::to_vec(&self.pod)?.into(), &options).await {
            Ok(admitted) => {
                self.pod = client::decode(&admitted)?;
                return Ok(Admission::Admitted);
            }
            Err(error) => error,
        };
        let Some(reason) = quota_reason(&error) else {
            return match error.code() {
                Some(400 | 403 | 422) => Ok(Admission::Rejected(error.to_string())),
                _ => Err(error).with_context(|| format!("cannot try the template of {}", self.name)),
            };
        };

        // A full quota rejects the dry run, and is no reason against any node.
        let account =
            Key::new(self.pod.namespace(), self.spec().service_account_name.as_deref().unwrap_or("default"));
        let secrets = &mut self.pod.spec.get_or_insert_default().image_pull_secrets;
        if secrets.as_ref().is_none_or(Vec::is_empty) {
            *secrets = client
                .api::<ServiceAccount>()
                .get(&account)
                .await?
                .and_then(|account| account.image_pull_secrets);
        }
        Ok(Admission::OverQuota(reason.to_owned()))
    }
}

/// The reason, if only a quota rejects the dry run. That plugin is the last, so all others have admitted the pod.
fn quota_reason(error: &client::Error) -> Option<&str> {
    let client::Error::Api(status) = error else { return None };
    // Only at the start: other plugins quote the pod's own text.
    let prefix = format!("pods {DRY_RUN_NAME:?} is forbidden: ");
    let reason = status.message.as_deref().and_then(|message| message.strip_prefix(&prefix));
    reason.filter(|reason| QUOTA_REASONS.iter().any(|start| reason.starts_with(start)))
}

/// The UID of the pod's controller.
pub(crate) fn owner(pod: &Pod) -> Option<&str> {
    pod.controller().map(|owner| owner.uid.as_str())
}

/// Where to read a pod's controller, if that is of a built-in kind.
pub(crate) fn controller_of(pod: &Pod) -> Option<Target> {
    let owner =
        pod.controller().filter(|owner| matches!(&*owner.api_version, "v1" | "apps/v1" | "batch/v1"))?;
    let (_, target) = controller_kinds().into_iter().find(|(kind, _)| *kind == owner.kind)?;
    Some(target.in_namespace(pod.namespace()).named(&owner.name))
}

/// How many of its `stopped` pods a built-in controller will replace.
pub(crate) fn still_wanted(controller: &Value, stopped: &[&Pod]) -> usize {
    let spec = &controller["spec"];
    if has_ended(controller) || spec["suspend"] == true {
        return 0;
    }

    let replicas = number(&spec["replicas"]).unwrap_or(1);
    let wanted = match text(&controller["kind"]) {
        "Job" => {
            let succeeded = number(&controller["status"]["succeeded"]).unwrap_or(0);
            let left = match number(&spec["completions"]) {
                Some(completions) => completions.saturating_sub(succeeded),
                // A work queue starts no pod after its first success.
                None if succeeded > 0 => 0,
                None => usize::MAX,
            };
            left.min(number(&spec["parallelism"]).unwrap_or(1))
        }
        "StatefulSet" => {
            let start = number(&spec["ordinals"]["start"]).unwrap_or(0);
            let ordinals = stopped.iter().filter_map(|pod| ordinal(pod));
            ordinals.filter(|ordinal| (start..start + replicas).contains(ordinal)).count()
        }
        _ => replicas,
    };
    wanted.min(stopped.len())
}

/// The name of the replica that an ordered StatefulSet would wait for before it replaces `pod`. `pods` are those of
/// its namespace.
pub(super) fn unready_predecessor(controller: &Value, pod: &Pod, pods: &[Pod]) -> Option<String> {
    let spec = &controller["spec"];
    if spec["podManagementPolicy"] != "OrderedReady" || still_wanted(controller, &[pod]) == 0 {
        return None;
    }

    let earlier = number(&spec["ordinals"]["start"]).unwrap_or(0)..ordinal(pod)?;
    let mut names = earlier.map(|ordinal| format!("{}-{ordinal}", text(&controller["metadata"]["name"])));
    names.find(|name| !pods.iter().any(|other| other.name() == name && is_healthy(other)))
}

fn ordinal(pod: &Pod) -> Option<usize> {
    pod.name().rsplit('-').next()?.parse().ok()
}

fn number(value: &Value) -> Option<usize> {
    usize::try_from(value.as_u64()?).ok()
}

fn controller_kinds() -> [(&'static str, Target); 7] {
    [
        ("CronJob", Target::of::<CronJob>()),
        ("DaemonSet", Target::of::<DaemonSet>()),
        ("Deployment", Target::of::<Deployment>()),
        ("Job", Target::of::<Job>()),
        ("ReplicaSet", Target::of::<ReplicaSet>()),
        ("ReplicationController", Target::of::<ReplicationController>()),
        ("StatefulSet", Target::of::<StatefulSet>()),
    ]
}

/// Whether a controller will never create a pod again.
fn has_ended(controller: &Value) -> bool {
    controller["metadata"]["deletionTimestamp"].is_string()
        || items(&controller["status"]["conditions"]).any(|condition| {
            matches!(text(&condition["type"]), "Complete" | "Failed" | "FailureTarget" | "SuccessCriteriaMet")
                && condition["status"] == "True"
        })
}

/// The pods of a StatefulSet that have a volume from one of its claim templates, which are named `claims`.
fn replicas(set: &Key, template: &Value, claims: &[&str], volumes: &[Volume]) -> Vec<Value> {
    let mut ordinals = std::collections::BTreeSet::new();
    for claim in claims {
        let prefix = format!("{claim}-{}-", set.name);
        let bound = volumes.iter().filter_map(Volume::claim).filter(|key| key.namespace == set.namespace);
        ordinals.extend(bound.filter_map(|key| key.name.strip_prefix(&prefix)?.parse::<u32>().ok()));
    }

    let replica = |ordinal: u32| {
        let name = format!("{}-{ordinal}", set.name);
        let own = claims.iter().map(
            |claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": format!("{claim}-{name}")}}),
        );
        let shared =
            items(&template["spec"]["volumes"]).filter(|volume| !claims.contains(&text(&volume["name"])));

        let mut pod = template.clone();
        pod["spec"]["volumes"] = own.chain(shared.cloned()).collect();
        pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"] = name.into();
        pod
    };
    ordinals.into_iter().map(replica).collect()
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quotas_rejection_leaves_a_template_admitted() {
        for (reason, expected) in [
            ("exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1", true),
            (r#"violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)"#, false),
            (
                r#"violates PodSecurity "baseline:latest": forbidden AppArmor profile ("exceeded quota: ")"#,
                false,
            ),
        ] {
            let status =
                json!({"code": 403, "message": format!("pods {DRY_RUN_NAME:?} is forbidden: {reason}")});
            let error = client::Error::Api(api::decode::from_value(&status).unwrap());
            assert_eq!(quota_reason(&error).is_some(), expected, "{reason}");
        }
    }

    #[test]
    fn a_template_cannot_pass_for_an_admitted_pod() {
        let template = json!({"metadata": {"uid": "forged"}, "spec": {"containers": []}});
        let deployment = json!({"metadata": {"namespace": "a", "name": "b"}, "spec": {"template": template}});

        assert_eq!(Workload::of_controller("Deployment", &deployment, &[]).unwrap()[0].pod.uid(), "");
    }
}
