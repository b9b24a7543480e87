//! `wlctl rollout`.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use client::{ListOptions, PatchKind, WriteOptions};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::apply::LAST_APPLIED;
use crate::failures::Failures;
use crate::output::columns::Columns;
use crate::output::jsonpath::plain;
use crate::output::show;
use crate::selection::{Found, SelectionArgs, list};
use crate::session::Session;
use crate::time::duration;

const REVISION: &str = "deployment.kubernetes.io/revision";
const CAUSE: &str = "kubernetes.io/change-cause";

#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Watch a rollout until it is complete.
    Status(StatusArgs),
    /// List the revisions, or show one.
    History(RevisionArgs),
    /// Go back to an earlier revision.
    Undo(RevisionArgs),
    /// Replace all pods, with the same template.
    Restart(SelectionArgs),
    /// Hold back changes of the template.
    Pause(SelectionArgs),
    /// Let changes through again.
    Resume(SelectionArgs),
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// How long to wait at most; 0 for as long as it takes.
    #[arg(long, default_value = "0s", value_parser = duration)]
    timeout: Duration,
    /// Say how it stands and return.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    watch: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RevisionArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Which revision; the one before the current for undo.
    #[arg(long, alias = "to-revision", value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
}

impl RolloutCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Status(args) => status(session, &args).await,
            Self::History(args) => history(session, &args).await,
            Self::Undo(args) => undo(session, &args).await,
            Self::Restart(selection) => {
                let now = Timestamp::from_second(Timestamp::now().as_second())?;
                let stamp = json!({"kubectl.kubernetes.io/restartedAt": now.to_string()});
                let patch = json!({"spec": {"template": {"metadata": {"annotations": stamp}}}});
                change(session, &selection, &patch, "restarted").await
            }
            Self::Pause(selection) => {
                change(session, &selection, &json!({"spec": {"paused": true}}), "paused").await
            }
            Self::Resume(selection) => {
                change(session, &selection, &json!({"spec": {"paused": null}}), "resumed").await
            }
        }
    }
}

async fn change(session: &Session, selection: &SelectionArgs, patch: &Value, done: &str) -> Result<()> {
    let mut failures = Failures::default();
    for found in selection.find(session, &mut failures).await? {
        let is_paused = found.object["spec"]["paused"] == true;
        let fault = match done {
            "restarted" if is_paused => "can't restart paused deployment (run rollout resume first)",
            "paused" if is_paused => "is already paused",
            "resumed" if !is_paused => "is not paused",
            _ => {
                let body = patch.to_string().into();
                let options = WriteOptions::default();
                session.client.patch(&found.target(), PatchKind::Strategic, body, &options).await?;
                show(format!("{} {done}\n", found.title()))?;
                continue;
            }
        };
        failures.note::<()>(Err(anyhow!("{} {:?} {fault}", found.kind.full_plural(), found.name())));
    }
    failures.outcome()
}

/// How far a rollout is: a line to print, and whether it is complete.
fn progress(kind: &str, object: &Value) -> Result<(String, bool)> {
    let name = plain(&object["metadata"]["name"]);
    let number = |path: &Value| path.as_i64().unwrap_or(0);
    let (spec, status) = (&object["spec"], &object["status"]);
    let is_rolling = kind == "Deployment" || spec["updateStrategy"]["type"] == "RollingUpdate";
    ensure!(is_rolling, "rollout status is only available for RollingUpdate strategy type");
    let (updated, available) = (number(&status["updatedReplicas"]), number(&status["availableReplicas"]));
    if number(&object["metadata"]["generation"]) > number(&status["observedGeneration"]) {
        let what = match kind {
            "Deployment" => "deployment spec update to be observed...",
            "DaemonSet" => "daemon set spec update to be observed...",
            _ => "statefulset spec update to be observed...",
        };
        return Ok((format!("Waiting for {what}"), false));
    }
    match kind {
        "Deployment" => {
            let conditions = status["conditions"].as_array().into_iter().flatten();
            let stuck = conditions.into_iter().any(|one| one["reason"] == "ProgressDeadlineExceeded");
            ensure!(!stuck, "deployment \"{name}\" exceeded its progress deadline");
            let (wanted, all) = (spec["replicas"].as_i64().unwrap_or(1), number(&status["replicas"]));
            let head = format!("Waiting for deployment \"{name}\" rollout to finish:");
            Ok(if updated < wanted {
                (format!("{head} {updated} out of {wanted} new replicas have been updated..."), false)
            } else if all > updated {
                (format!("{head} {} old replicas are pending termination...", all - updated), false)
            } else if available < updated {
                (format!("{head} {available} of {updated} updated replicas are available..."), false)
            } else {
                (format!("deployment \"{name}\" successfully rolled out"), true)
            })
        }
        "DaemonSet" => {
            let (wanted, updated) =
                (number(&status["desiredNumberScheduled"]), number(&status["updatedNumberScheduled"]));
            let available = number(&status["numberAvailable"]);
            let head = format!("Waiting for daemon set \"{name}\" rollout to finish:");
            Ok(if updated < wanted {
                (format!("{head} {updated} out of {wanted} new pods have been updated..."), false)
            } else if available < wanted {
                (format!("{head} {available} of {wanted} updated pods are available..."), false)
            } else {
                (format!("daemon set \"{name}\" successfully rolled out"), true)
            })
        }
        "StatefulSet" => {
            let (wanted, ready) = (spec["replicas"].as_i64().unwrap_or(1), number(&status["readyReplicas"]));
            let new = wanted - number(&spec["updateStrategy"]["rollingUpdate"]["partition"]);
            Ok(if ready < wanted {
                (format!("Waiting for {} pods to be ready...", wanted - ready), false)
            } else if updated < new {
                let head = "Waiting for partitioned roll out to finish:";
                (format!("{head} {updated} out of {new} new pods have been updated..."), false)
            } else {
                (format!("partitioned roll out complete: {updated} new pods have been updated..."), true)
            })
        }
        _ => bail!("no status viewer has been implemented for {kind}"),
    }
}

async fn status(session: &Session, args: &StatusArgs) -> Result<()> {
    let (mut failures, begun) = (Failures::default(), Instant::now());
    for found in args.selection.find(session, &mut failures).await? {
        let ended = follow(session, args, found, begun).await;
        failures.note(ended);
    }
    failures.outcome()
}

async fn follow(session: &Session, args: &StatusArgs, mut found: Found, begun: Instant) -> Result<()> {
    let mut last = String::new();
    loop {
        let (line, complete) = progress(&found.kind.kind, &found.object)?;
        if line != last {
            show(format!("{line}\n"))?;
            last = line;
        }
        if complete || !args.watch {
            return Ok(());
        }
        ensure!(
            args.timeout.is_zero() || begun.elapsed() < args.timeout,
            "timed out waiting for the condition"
        );
        sleep(Duration::from_millis(100)).await;
        found.object = serde_json::from_slice(&session.client.get(&found.target()).await?)?;
    }
}

/// Revisions with the objects that hold them, the oldest first.
async fn revisions(session: &Session, owner: &Found) -> Result<Vec<(u64, Found)>> {
    let is_deployment = owner.kind.kind == "Deployment";
    let word = if is_deployment { "replicasets.apps" } else { "controllerrevisions.apps" };
    let all = list(session, word, owner.namespace(), &ListOptions::default()).await?;
    let uid = &owner.object["metadata"]["uid"];
    let owned = all.into_iter().filter(|one| {
        one.object["metadata"]["ownerReferences"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|owner| owner["uid"] == *uid)
    });
    let mut revisions: Vec<_> = owned
        .map(|one| {
            let number = if is_deployment {
                plain(&one.object["metadata"]["annotations"][REVISION])
            } else {
                plain(&one.object["revision"])
            };
            (number.parse().unwrap_or(0), one)
        })
        .collect();
    revisions.sort_by_key(|(number, _)| *number);
    Ok(revisions)
}

async fn history(session: &Session, args: &RevisionArgs) -> Result<()> {
    let mut failures = Failures::default();
    for found in args.selection.find(session, &mut failures).await? {
        let revisions = revisions(session, &found).await?;
        if args.revision > 0 {
            let (_, one) = revisions
                .iter()
                .find(|(number, _)| *number == args.revision)
                .context("unable to find the specified revision")?;
            show(format!(
                "{} with revision #{}\n{}",
                found.title(),
                args.revision,
                api::yaml::print(&one.object["spec"]["template"])
            ))?;
            continue;
        }
        let mut rows = vec![vec!["REVISION".to_owned(), "CHANGE-CAUSE".to_owned()]];
        rows.extend(revisions.iter().map(|(number, one)| {
            let cause = plain(&one.object["metadata"]["annotations"][CAUSE]);
            vec![number.to_string(), if cause.is_empty() { "<none>".to_owned() } else { cause }]
        }));
        show(format!("{} \n{}\n", found.title(), Columns::with_gap(2).render(&rows)))?;
    }
    failures.outcome()
}

async fn undo(session: &Session, args: &RevisionArgs) -> Result<()> {
    let mut failures = Failures::default();
    for found in args.selection.find(session, &mut failures).await? {
        let revisions = revisions(session, &found).await?;
        let (number, wanted) = match args.revision {
            0 => revisions.iter().rev().nth(1).with_context(|| {
                format!("no rollout history found for {} {:?}", found.kind.singular, found.name())
            })?,
            number => revisions
                .iter()
                .find(|(one, _)| *one == number)
                .with_context(|| format!("unable to find specified revision {number} in history"))?,
        };
        let (kind, patch) = if found.kind.kind == "Deployment" {
            ensure!(
                found.object["spec"]["paused"] != true,
                "you cannot rollback a paused deployment; resume it first with 'wlctl rollout resume' and try again"
            );
            let mut template = wanted.object["spec"]["template"].clone();
            if let Some(labels) = template["metadata"]["labels"].as_object_mut() {
                labels.remove("pod-template-hash");
            }
            if template == found.object["spec"]["template"] {
                let why = format!("current template already matches revision {number}");
                show(format!("{} skipped rollback ({why})\n", found.title()))?;
                continue;
            }
            (PatchKind::Json, restored(&found.object, &wanted.object, &template))
        } else {
            (PatchKind::Strategic, wanted.object["data"].clone())
        };
        session
            .client
            .patch(&found.target(), kind, patch.to_string().into(), &WriteOptions::default())
            .await?;
        show(format!("{} rolled back\n", found.title()))?;
    }
    failures.outcome()
}

/// The patch that gives a deployment the template of an earlier revision, and what its author said of it.
fn restored(deployment: &Value, revision: &Value, template: &Value) -> Value {
    let is_own = |name: &str| name.starts_with("deployment.kubernetes.io/") || name == LAST_APPLIED;
    let annotations =
        |object: &Value| object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    let mut merged = annotations(revision);
    merged.retain(|name, _| !is_own(name));
    merged.extend(annotations(deployment).into_iter().filter(|(name, _)| is_own(name)));
    json!([
        {"op": "replace", "path": "/spec/template", "value": template},
        {"op": "add", "path": "/metadata/annotations", "value": merged},
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    // The lines are those of kubectl's rollout_status.go.
    #[test]
    fn a_stateful_set_is_complete_when_all_pods_above_its_partition_are_new() {
        let set = |updated: i64, partition: i64| {
            json!({
                "metadata": {"name": "db", "generation": 1},
                "spec": {"replicas": 3, "updateStrategy": {
                    "type": "RollingUpdate", "rollingUpdate": {"partition": partition}}},
                "status": {"observedGeneration": 1, "readyReplicas": 3, "updatedReplicas": updated},
            })
        };
        for (updated, partition, line, complete) in [
            (3, 0, "partitioned roll out complete: 3 new pods have been updated...", true),
            (1, 2, "partitioned roll out complete: 1 new pods have been updated...", true),
            (
                1,
                0,
                "Waiting for partitioned roll out to finish: 1 out of 3 new pods have been updated...",
                false,
            ),
        ] {
            assert_eq!(
                progress("StatefulSet", &set(updated, partition)).unwrap(),
                (line.to_owned(), complete)
            );
        }
    }

    #[test]
    fn an_earlier_revision_brings_its_reason_along() {
        let deployment =
            json!({"metadata": {"annotations": {CAUSE: "new", LAST_APPLIED: "{}", REVISION: "2"}}});
        let revision = json!({"metadata": {"annotations": {CAUSE: "old", REVISION: "1"}}});
        let patch = restored(&deployment, &revision, &json!({}));
        assert_eq!(patch[1]["value"], json!({CAUSE: "old", LAST_APPLIED: "{}", REVISION: "2"}));
    }
}
