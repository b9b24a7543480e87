//! `wladm federation status`: what the hub last observed.

use anyhow::{Result, ensure};
use process::terminal::escape_line;
use serde_json::Value;
use wladm_host::text::comma_separated;

use super::cluster::{Cluster, collection, condition, text};

/// The reason shown for a member that the hub has not observed since its last change.
pub(super) const NOT_OBSERVED: &str = "NotObserved";
const HEADINGS: [&str; 8] =
    ["MEMBER", "STATUS", "NODES", "CPU FREE", "MEMORY FREE", "VERSION", "TOKEN EXPIRES", "LABELS"];
/// Placements that are not ready are named up to this number.
const MAX_NAMED: usize = 10;

/// Prints the status, and fails if a member or a placement is not ready.
pub(super) async fn run(hub: &Cluster) -> Result<()> {
    let members = hub.members().await?;
    if members.is_empty() {
        println!("{} has no members. `wladm federation join` adds one.", hub.config.server);
        return Ok(());
    }
    let rows: Vec<_> = [HEADINGS.map(str::to_owned)].into_iter().chain(members.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default() + 3;
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}", width(column)));
        println!("{}", cells.collect::<String>().trim_end());
    }
    let placements = hub.list(&collection("placements"), "").await?;
    let unready: Vec<_> =
        placements.iter().filter(|one| condition(one, "Ready")["status"] != "True").collect();
    println!("\n{} of {} placements are ready.", placements.len() - unready.len(), placements.len());

    let mut problems: Vec<_> = members.iter().filter_map(problem).collect();
    problems.extend(unready.iter().take(MAX_NAMED).map(|placement| {
        let (namespace, name) = (text(placement, "/metadata/namespace"), text(placement, "/metadata/name"));
        format!("placement {namespace}/{name}: {}", text(condition(placement, "Ready"), "/message"))
    }));
    if unready.len() > MAX_NAMED {
        problems.push(format!("{} more: see `wlctl get placements -A`", unready.len() - MAX_NAMED));
    }
    // Messages quote what members said, which may hold terminal escapes.
    let problems: Vec<_> = problems.iter().map(|line| escape_line(line)).collect();
    ensure!(problems.is_empty(), "unhealthy:\n- {}", problems.join("\n- "));
    Ok(())
}

/// Reason and message, unless the Member is Ready as it is now.
pub(super) fn why_not_ready(member: &Value) -> Option<(&str, &str)> {
    let ready = condition(member, "Ready");
    if ready["observedGeneration"].as_i64() < member["metadata"]["generation"].as_i64() {
        return Some((NOT_OBSERVED, "the hub has not reported on it yet"));
    }
    (ready["status"] != "True").then(|| (text(ready, "/reason"), text(ready, "/message")))
}

fn problem(member: &Value) -> Option<String> {
    let renewed = condition(member, "CredentialsRenewed");
    let renewal =
        (renewed["status"] == "False").then(|| ("its token is not renewed", text(renewed, "/message")));
    let (reason, message) = why_not_ready(member).or(renewal)?;
    Some(format!(
        "{} ({}): {reason}: {message}",
        text(member, "/metadata/name"),
        text(member, "/spec/server")
    ))
}

fn row(member: &Value) -> [String; 8] {
    let field = |pointer: &str| escape_line(text(member, pointer));
    let count = |name: &str| member["status"][name].as_i64().unwrap_or_default();
    let labels = member["metadata"]["labels"].as_object().into_iter().flatten();
    let cells = [
        field("/metadata/name"),
        why_not_ready(member).map_or("Ready", |(reason, _)| reason).to_owned(),
        format!("{}/{}", count("readyNodes"), count("nodes")),
        field("/status/free/cpu"),
        field("/status/free/memory"),
        field("/status/version"),
        field("/status/credentialsExpire"),
        comma_separated(labels.map(|(key, value)| format!("{key}={}", text(value, "")))),
    ];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell })
}
