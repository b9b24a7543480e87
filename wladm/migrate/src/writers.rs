//! The step that stops the old workloads which write to volumes, and that can start them again.

use api::json::JsonExt;
use process::terminal::word;
use serde_json::Value;

use super::inventory::Inventory;
use super::metadata::Metadata;
use super::report::Report;
use super::{Old, volumes};

pub(crate) fn describe(inventory: &Inventory, old: &Old, report: &mut Report) {
    let mut steps = Vec::new();
    let mut lines = Vec::new();
    let storage = volumes::Servers::of(inventory);
    let (servers, writers): (Vec<_>, Vec<_>) = inventory
        .workloads()
        .filter(|(workload, spec)| has_data(workload, spec))
        .partition(|(workload, _)| storage.include(workload));

    for (workload, _) in writers {
        let kind = workload["kind"].str();
        let stop = match kind {
            _ if workload.owner().is_some() => None,
            "CronJob" => Some("suspend true"),
            "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController" => Some("replicas 0"),
            _ => None,
        };

        let name = format!("{}/{}", kind.to_lowercase(), workload.name());
        steps.extend(
            stop.map(|change| format!("stop {} {} {change}", word(workload.namespace()), word(&name))),
        );
        let deletes_claims =
            workload["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete";
        lines.push(match (stop, workload.owner()) {
            (Some(_), _) if deletes_claims => format!(
                "{} is stopped by the script, which sets its whenScaled to Retain. Scaling it down yourself DELETES ITS CLAIMS.",
                workload.title()
            ),
            (None, Some(owner)) if deletes_claims => format!(
                "{} is left to you: stop it through its {owner}. First set its whenScaled to Retain there, or that DELETES ITS CLAIMS.",
                workload.title()
            ),
            (Some(_), _) => format!("{} is stopped by the script.", workload.title()),
            (None, Some(owner)) => {
                format!("{} is left to you: stop it through its {owner}.", workload.title())
            }
            (None, None) => format!("{} is left to you: delete it if it runs.", workload.title()),
        });
    }

    lines.extend(servers.iter().map(|(workload, _)| {
        format!("{} serves other volumes, so it must run until they are copied.", workload.title())
    }));

    let claims = inventory.all("PersistentVolumeClaim").iter().filter(|claim| {
        volumes::operator(claim).is_none()
            && !servers.iter().any(|(workload, spec)| volumes::mounts(workload, spec, claim))
    });
    steps.extend(claims.map(|claim| format!("await {}", word(&claim.key()))));
    report.script("stop-workloads.sh", &[include_str!("scripts/workloads.sh")], old, steps);

    let text = "`stop-workloads.sh` CHANGES THE OLD CLUSTER. It stops the workloads that have volumes, and waits until no pod \
                uses a claim. With `--undo`, it starts them again.";
    report.section("Workloads to stop", text, lines);
}

fn has_data(workload: &Value, spec: &Value) -> bool {
    let is_lasting =
        |volume: &Value| volume["persistentVolumeClaim"].is_object() || volume["nfs"].is_object();

    !workload["spec"]["volumeClaimTemplates"].items().is_empty()
        || spec["volumes"].items().iter().any(is_lasting)
        || volumes::data_directories(workload, spec).next().is_some()
}
