//! `wlctl why` without an argument: which objects it examines, and the list of those with a problem.

use std::collections::{BTreeSet, HashSet};

use anyhow::Result;
use process::terminal::built;

use crate::diagnosis::{Diagnosis, Verdict};
use crate::failures::status_code;
use crate::lookup::Lookup;
use crate::output::columns::Columns;
use crate::selection::{self, ResourceInfo, SelectionArgs};
use crate::session::Session;
use crate::terminal::escape_line;

/// Groups with their kinds, in the order in which to fix them.
const KINDS: [(&str, &[&str]); 7] = [
    ("", &["Node", "Namespace", "PersistentVolumeClaim"]),
    ("apps", &["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"]),
    ("batch", &["CronJob", "Job"]),
    ("", &["ReplicationController", "Pod", "Service"]),
    ("autoscaling", &["HorizontalPodAutoscaler"]),
    ("networking.k8s.io", &["Ingress"]),
    ("gateway.networking.k8s.io", &["Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"]),
];

/// Lists the objects to diagnose. Pods, ReplicaSets and Jobs are left to their owners.
pub(super) async fn find(session: &Session, args: &SelectionArgs) -> Result<Vec<ResourceInfo>> {
    let namespace = if args.all_namespaces { "" } else { &session.namespace };
    let served = &session.kinds().await?.0;
    let mut found = Vec::new();
    let mut forbidden = Vec::new();
    for (group, name) in KINDS.iter().flat_map(|(group, names)| names.iter().map(move |name| (group, name))) {
        let Some(kind) = served.iter().find(|kind| kind.group == *group && kind.kind == *name) else {
            continue;
        };
        match selection::all(session, kind, namespace, &args.options()).await {
            Err(error) if status_code(&error) == Some(403) => forbidden.push(kind.plural.as_str()),
            Ok(all) if *name == "Namespace" && !args.all_namespaces => {
                let own = all.into_iter().find(|info| info.name() == namespace);
                anyhow::ensure!(
                    own.is_some() || args.has_selector(),
                    "namespace {namespace:?} does not exist"
                );
                found.extend(own);
            }
            all => found.extend(all?),
        }
    }
    if !forbidden.is_empty() {
        eprintln!(
            "Warning: not checked, since you may not list them: {}",
            escape_line(&forbidden.join(", "))
        );
    }
    let uids = HashSet::<_>::from_iter(found.iter().map(|info| info.object.text("metadata.uid").to_owned()));
    found.retain(|info| {
        let owner = info.object.controller();
        let is_part =
            matches!(info.kind.kind.as_str(), "Pod" | "ReplicaSet" | "Job") && owner["kind"] != "Node";
        !is_part || !uids.contains(owner.text("uid")) || info.object.has("metadata.deletionTimestamp")
    });
    Ok(found)
}

/// A line for each object with a problem, and what the list leaves out.
pub(super) fn render(session: &Session, diagnoses: &[Diagnosis], all_namespaces: bool) -> String {
    let mut rows = vec![["NAMESPACE", "NAME", "VERDICT", "CAUSE"].map(str::to_owned)];
    for Diagnosis { object, verdict, causes, .. } in
        diagnoses.iter().filter(|one| one.verdict != Verdict::Healthy)
    {
        let cause = causes.first().map_or("", |cause| &cause.message);
        rows.push(
            [object.namespace.as_str(), &object.to_string(), &format!("{verdict:?}"), cause].map(escape_line),
        );
    }
    let rows: Vec<_> = rows.iter().map(|row| row[usize::from(!all_namespaces)..].to_vec()).collect();
    let namespace = if all_namespaces { "NAMESPACE" } else { &session.namespace };
    let why = if all_namespaces || session.is_namespace_given {
        command!("{} why NAME -n {}", built(&session.invocation), namespace)
    } else {
        command!("{} why NAME", built(&session.invocation))
    };
    let total = diagnoses.len();
    let mut text = match rows.len() - 1 {
        0 => format!("No known problem in {total} objects.\n"),
        count => format!(
            "{}\n{count} of {total} objects need attention. For evidence and a remedy, run `{why}`.\n",
            Columns::with_gap(3).render(&rows)
        ),
    };
    let others = if all_namespaces { "" } else { "other namespaces (-A), " };
    text += &format!("Not checked: {others}custom resources, and the applications' responses.\n");
    for one in diagnoses.iter().filter(|one| one.verdict == Verdict::Healthy) {
        let own = one.unchecked.iter().filter(|what| what.contains(&one.object.to_string()));
        text.extend(own.map(|what| format!("Not checked: {}\n", escape_line(what))));
    }
    let unread = BTreeSet::from_iter(diagnoses.iter().flat_map(|one| &one.unread));
    text.extend(unread.into_iter().map(|what| format!("Could not read: {}\n", escape_line(what))));
    text
}
