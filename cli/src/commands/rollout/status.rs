//! `wlctl rollout status` (kubectl's `StatusViewer`).

use std::time::Duration;

use anyhow::{Result, ensure};
use api::jsonpath::plain;
use clap::Args;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::REVISION;
use crate::failures::Failures;
use crate::flags::OnByDefault;
use crate::lookup::Lookup;
use crate::output::{show, warn_no_resources};
use crate::selection::{ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::time::duration;

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Timeout for the rollout; 0 for none.
    #[arg(long, default_value = "0s", value_parser = duration)]
    timeout: Duration,
    /// Wait until the rollout is complete; with =false, print its status once.
    #[arg(short, long, on_by_default = ())]
    watch: bool,
    /// Fail if the Deployment is at another revision, or moves on to one.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
}

pub(super) async fn status(session: &Session, args: &StatusArgs) -> Result<()> {
    let (mut failures, started) = (Failures::default(), Instant::now());
    let all = args.selection.find(session, &mut failures).await?;
    if all.is_empty() && failures.is_empty() {
        warn_no_resources(Some(&session.namespace));
    }
    for found in all {
        let ended = wait_for_rollout(session, args, found, started).await;
        failures.record(ended);
    }
    failures.into_result()
}

async fn wait_for_rollout(
    session: &Session,
    args: &StatusArgs,
    mut found: ResourceInfo,
    started: Instant,
) -> Result<()> {
    let mut last = String::new();
    loop {
        if args.revision > 0 && found.kind.kind == "Deployment" {
            let running = plain(&found.object["metadata"]["annotations"][REVISION]);
            ensure!(
                running == args.revision.to_string(),
                "desired revision ({}) is different from the running revision ({running})",
                args.revision
            );
        }
        let (line, complete) = progress(&found.kind.kind, &found.object)?;
        if line != last {
            show(format!("{line}\n"))?;
            last = line;
        }
        if complete || !args.watch {
            return Ok(());
        }
        ensure!(
            args.timeout.is_zero() || started.elapsed() < args.timeout,
            "timed out waiting for the condition"
        );
        sleep(Duration::from_millis(100)).await;
        found.object = crate::writing::get(session, &found.target()).await?;
    }
}

/// Returns a rollout's status line, and whether it is complete.
fn progress(kind: &str, object: &Value) -> Result<(String, bool)> {
    let name = plain(&object["metadata"]["name"]);
    let number = |field: &str| object["status"].number(field);
    let (spec, status) = (&object["spec"], &object["status"]);
    ensure!(
        matches!(kind, "Deployment" | "DaemonSet" | "StatefulSet"),
        "no status viewer has been implemented for {kind}"
    );
    let is_rolling = kind == "Deployment" || spec["updateStrategy"]["type"] == "RollingUpdate";
    ensure!(is_rolling, "rollout status is only available for RollingUpdate strategy type");
    let updated = number(if kind == "DaemonSet" { "updatedNumberScheduled" } else { "updatedReplicas" });
    let what = if kind == "DaemonSet" { "daemon set".to_owned() } else { kind.to_lowercase() };
    if object.number("metadata.generation") > number("observedGeneration") {
        return Ok((format!("Waiting for {what} spec update to be observed..."), false));
    }
    let head = format!("Waiting for {what} \"{name}\" rollout to finish:");
    let wanted = spec["replicas"].as_i64().unwrap_or(1);
    match kind {
        "Deployment" => {
            let stuck = status.item("conditions", "reason", "ProgressDeadlineExceeded");
            ensure!(stuck.is_null(), "deployment \"{name}\" exceeded its progress deadline");
            let all = number("replicas");
            let available = number("availableReplicas");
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
            let wanted = number("desiredNumberScheduled");
            let available = number("numberAvailable");
            Ok(if updated < wanted {
                (format!("{head} {updated} out of {wanted} new pods have been updated..."), false)
            } else if available < wanted {
                (format!("{head} {available} of {wanted} updated pods are available..."), false)
            } else {
                (format!("daemon set \"{name}\" successfully rolled out"), true)
            })
        }
        _ => {
            let ready = number("readyReplicas");
            let new = wanted - spec.number("updateStrategy.rollingUpdate.partition");
            Ok(if ready < wanted {
                (format!("Waiting for {} pods to be ready...", wanted - ready), false)
            } else if updated < new {
                let head = "Waiting for partitioned roll out to finish:";
                (format!("{head} {updated} out of {new} new pods have been updated..."), false)
            } else {
                (format!("partitioned roll out complete: {updated} new pods have been updated..."), true)
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
}
