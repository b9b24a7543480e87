//! `wlctl rollout history` and `undo`.

use anyhow::{Context, Result, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::{ListOptions, PatchKind, WriteOptions};
use serde_json::{Value, json};

use super::REVISION;
use crate::commands::describe::pod_template;
use crate::failures::Failures;
use crate::lookup::Lookup;
use crate::output::columns::Columns;
use crate::output::{PrintArgs, show};
use crate::record::CHANGE_CAUSE;
use crate::selection::{ResourceInfo, SelectionArgs, list};
use crate::session::Session;
use crate::writing::{self, DryRunArgs, LAST_APPLIED};

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Show the pod template of this revision.
    #[arg(long, alias = "to-revision", value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
    #[command(flatten)]
    print: PrintArgs,
}

#[derive(Args, Debug)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Revision to roll back to (default: the previous one).
    #[arg(long, alias = "revision", value_name = "N", default_value_t = 0, hide_default_value = true)]
    to_revision: u64,
    #[command(flatten)]
    dry_run: DryRunArgs,
    #[command(flatten)]
    print: PrintArgs,
}

/// Lists a workload's revision numbers with their ReplicaSets or ControllerRevisions, oldest first.
/// `role` is kubectl's name for the caller, in the error for other kinds.
async fn revisions(session: &Session, owner: &ResourceInfo, role: &str) -> Result<Vec<(u64, ResourceInfo)>> {
    ensure!(
        owner.kind.group == "apps"
            && matches!(owner.kind.kind.as_str(), "Deployment" | "DaemonSet" | "StatefulSet"),
        "no {role} has been implemented for {:?}",
        owner.object.group_kind()
    );
    let is_deployment = owner.kind.kind == "Deployment";
    let word = if is_deployment { "replicasets.apps" } else { "controllerrevisions.apps" };
    let all = list(session, word, owner.namespace(), &ListOptions::default()).await?;
    let uid = &owner.object["metadata"]["uid"];
    let owned = all.into_iter().filter(|info| {
        info.object.items("metadata.ownerReferences").iter().any(|owner| owner["uid"] == *uid)
    });
    let number = |object: &Value| {
        plain(if is_deployment { &object["metadata"]["annotations"][REVISION] } else { &object["revision"] })
    };
    let mut revisions: Vec<_> = owned.map(|info| (number(&info.object).parse().unwrap_or(0), info)).collect();
    revisions.sort_by_key(|(number, _)| *number);
    Ok(revisions)
}

/// The pod template in a ReplicaSet or a ControllerRevision.
fn template(revision: &ResourceInfo) -> Value {
    let holder = revision.object.get("data").unwrap_or(&revision.object);
    api::patch::merge(&holder["spec"]["template"], &json!({"$patch": null}))
}

pub(super) async fn history(session: &Session, args: &HistoryArgs) -> Result<()> {
    let mut failures = Failures::default();
    for found in args.selection.find(session, &mut failures).await? {
        let mut revisions = revisions(session, &found, "history viewer").await?;
        if args.revision > 0 {
            revisions.retain(|(number, _)| *number == args.revision);
            ensure!(!revisions.is_empty(), "unable to find the specified revision");
        }
        let cause = |revision: &ResourceInfo| {
            revision.object["metadata"]["annotations"][CHANGE_CAUSE].as_str().map(str::to_owned)
        };
        match revisions.as_slice() {
            // As in kubectl, `--template` without `-o` prints the workload, not its revisions.
            _ if args.print.is_given() && args.print.output.is_empty() => args.print.report(&found, "")?,
            _ if args.print.is_given() => {
                revisions.iter().try_for_each(|(_, revision)| args.print.report(revision, ""))?;
            }
            [] => show(format!("{} \nNo rollout history found.\n", found.title()))?,
            [(number, revision)] if args.revision > 0 => {
                let mut template = template(revision);
                if let Some(cause) = cause(revision).filter(|_| found.kind.kind == "Deployment") {
                    template["metadata"]["annotations"][CHANGE_CAUSE] = cause.into();
                }
                show(format!("{} with revision #{number}\n{}\n", found.title(), pod_template(&template)))?;
            }
            _ => {
                let mut rows = vec![vec!["REVISION".to_owned(), "CHANGE-CAUSE".to_owned()]];
                rows.extend(revisions.iter().map(|(number, revision)| {
                    vec![number.to_string(), cause(revision).unwrap_or_else(|| "<none>".to_owned())]
                }));
                show(format!("{} \n{}\n", found.title(), Columns::with_gap(2).render(&rows)))?;
            }
        }
    }
    failures.into_result()
}

pub(super) async fn undo(session: &Session, args: &UndoArgs) -> Result<()> {
    args.print.format()?;
    let mut failures = Failures::default();
    for mut found in args.selection.find(session, &mut failures).await? {
        if found.object["metadata"]["annotations"][LAST_APPLIED].is_string() {
            eprintln!(
                "Warning: {} is managed with apply. Rolling back leaves its {LAST_APPLIED} annotation as it is, and the next apply brings the newer template back.",
                found.title()
            );
        }
        if let Some(outcome) = failures.record(roll_back(session, args, &mut found).await) {
            args.print.report(&found, &format!("{outcome}{}", args.dry_run.dry_run.suffix()))?;
        }
    }
    failures.into_result()
}

async fn roll_back(session: &Session, args: &UndoArgs, found: &mut ResourceInfo) -> Result<String> {
    let revisions = revisions(session, found, "rollbacker").await?;
    let (number, wanted) = match args.to_revision {
        0 => revisions.iter().rev().nth(1).with_context(|| {
            format!("no rollout history found for {} {:?}", found.kind.singular, found.name())
        })?,
        number => revisions
            .iter()
            .find(|(item, _)| *item == number)
            .with_context(|| format!("unable to find specified revision {number} in history"))?,
    };
    let (mut template, is_deployment) = (template(wanted), found.kind.kind == "Deployment");
    if args.dry_run.dry_run.is_client() {
        let text = pod_template(&template);
        return Ok(if is_deployment { text } else { format!("will roll back to {text}") });
    }
    ensure!(
        found.object["spec"]["paused"] != true,
        "you cannot rollback a paused deployment; resume it first with 'wlctl rollout resume' and try again"
    );
    if let Some(labels) =
        template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut).filter(|_| is_deployment)
    {
        labels.remove("pod-template-hash");
    }
    if template == found.object["spec"]["template"] {
        return Ok(format!("skipped rollback (current template already matches revision {number})"));
    }
    let (kind, patch) = if is_deployment {
        (PatchKind::Json, rollback_patch(&found.object, &wanted.object, &template))
    } else {
        (PatchKind::Strategic, wanted.object["data"].clone())
    };
    let options = WriteOptions { dry_run: args.dry_run.dry_run.is_server(), ..WriteOptions::default() };
    found.object = writing::patch(session, &found.target(), (kind, &patch), &options).await?;
    Ok("rolled back".to_owned())
}

/// Builds the patch that restores an earlier revision's template and annotations in a Deployment.
fn rollback_patch(deployment: &Value, revision: &Value, template: &Value) -> Value {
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

    #[test]
    fn a_rollback_restores_the_change_cause() {
        let deployment =
            json!({"metadata": {"annotations": {CHANGE_CAUSE: "new", LAST_APPLIED: "{}", REVISION: "2"}}});
        let revision = json!({"metadata": {"annotations": {CHANGE_CAUSE: "old", REVISION: "1"}}});
        let patch = rollback_patch(&deployment, &revision, &json!({}));
        assert_eq!(patch[1]["value"], json!({CHANGE_CAUSE: "old", LAST_APPLIED: "{}", REVISION: "2"}));
    }
}
