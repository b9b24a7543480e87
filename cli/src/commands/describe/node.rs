//! Nodes and what runs on them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use api::pod::Side;
use api::quantity::{Notation, Quantity};
use serde_json::Value;

use super::container::amounts;
use super::text::{ANNOTATIONS, CREATED, LABELS, NAME, PrefixWriter, or_none};
use super::{get, related};
use crate::failures::status_code;
use crate::lookup::{Lookup, pod_total, taint};
use crate::session::Session;
use crate::time::age;

const MAX_POOLS: usize = 10;
const STANDARD_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
const SYSTEM: &[&str] = &[
    "Machine ID:\t{machineID}",
    "System UUID:\t{systemUUID}",
    "Boot ID:\t{bootID}",
    "Kernel Version:\t{kernelVersion}",
    "OS Image:\t{osImage}",
    "Operating System:\t{operatingSystem}",
    "Architecture:\t{architecture}",
    "Container Runtime Version:\t{containerRuntimeVersion}",
    "Kubelet Version:\t{kubeletVersion}",
];

pub(super) async fn describe(text: &mut PrefixWriter, session: &Session, node: &Value) -> Result<()> {
    let (status, on_node) = (&node["status"], format!("spec.nodeName={}", node.name()));
    text.lines(0, node, &[NAME]);
    let roles = node.entries("metadata.labels").into_iter().filter_map(|(key, value)| match key {
        "kubernetes.io/role" => value.as_str(),
        _ => key.strip_prefix("node-role.kubernetes.io/"),
    });
    let roles: BTreeSet<_> = roles.filter(|role| !role.is_empty()).collect();
    text.field(0, "Roles", &or_none(Vec::from_iter(roles).join(",")));
    text.lines(0, node, &[LABELS, ANNOTATIONS, CREATED]);
    let mut taints: Vec<_> = node.items("spec.taints").iter().collect();
    taints.sort_by_key(|item| (item.text("effect"), item.text("key")));
    text.list(0, "Taints", &taints.into_iter().map(taint).collect::<Vec<_>>());
    text.lines(0, node, &["Unschedulable:\t{spec.unschedulable|false}"]);
    match get(session, "leases", "kube-node-lease", node.name()).await {
        Ok(lease) => {
            text.lines(0, &lease, &["Lease:", "  HolderIdentity:\t{spec.holderIdentity|<unset>}"]);
            text.lines(
                1,
                &lease["spec"],
                &["AcquireTime:\t{time acquireTime|<unset>}", "RenewTime:\t{time renewTime|<unset>}"],
            );
        }
        Err(error) => text.field(0, "Lease", &format!("Failed to get lease: {error:#}")),
    }
    let title = "Conditions:\n  Type\tStatus\tLastHeartbeatTime\tLastTransitionTime\tReason\tMessage\n  \
                 ----\t------\t-----------------\t------------------\t------\t-------";
    let row =
        "{type} \t{status} \t{time lastHeartbeatTime} \t{time lastTransitionTime} \t{reason} \t{message}";
    text.section(0, title, status.items("conditions"), &[row]);
    text.line(0, "Addresses:");
    status.items("addresses").iter().for_each(|address| text.lines(1, address, &["{type}:\t{address}"]));
    amounts(text, 0, "Capacity:", &status["capacity"]);
    amounts(text, 0, "Allocatable:", &status["allocatable"]);
    pools(text, &related(session, "resourceslices", "", "", &on_node).await.unwrap_or_default());
    text.line(0, "System Info:");
    text.lines(1, &status["nodeInfo"], SYSTEM);
    text.lines(
        0,
        &node["spec"],
        &["PodCIDR:\t{podCIDR?}", "PodCIDRs:\t{commas podCIDRs?}", "ProviderID:\t{providerID?}"],
    );
    match related(session, "pods", "", "", &format!("{on_node},status.phase!=Succeeded,status.phase!=Failed"))
        .await
    {
        Ok(pods) => {
            usage(text, &status[if status.has("allocatable") { "allocatable" } else { "capacity" }], &pods)
        }
        Err(error) if status_code(&error) == Some(403) => text.field(0, "Pods", "not authorized"),
        Err(error) => return Err(error),
    }
    Ok(())
}

fn pools(text: &mut PrefixWriter, slices: &[Value]) {
    let mut pools: BTreeMap<_, (usize, usize)> = BTreeMap::new();
    for slice in slices {
        let counts = pools.entry((slice.text("spec.driver"), slice.text("spec.pool.name"))).or_default();
        *counts = (counts.0 + 1, counts.1 + slice.items("spec.devices").len());
    }
    if !pools.is_empty() {
        text.line(0, "Node-Local ResourceSlices:");
        text.headings(1, "Driver\tPool\tSlices\tDevices");
    }
    for ((driver, pool), (slices, devices)) in pools.iter().take(MAX_POOLS) {
        text.line(1, &format!("{driver}\t{pool}\t{slices}\t{devices}"));
    }
    if pools.len() > MAX_POOLS {
        text.line(1, &format!("...and {} more pools", pools.len() - MAX_POOLS));
    }
}

fn usage(text: &mut PrefixWriter, allocatable: &Value, pods: &[Value]) {
    let totals = |pods: &[Value]| [Side::Requests, Side::Limits].map(|side| total(pods, side));
    let cells = |totals: &[Total; 2], name: &str| {
        totals.each_ref().map(|total| share(total, name, allocatable)).join("\t")
    };
    text.field(0, "Non-terminated Pods", &format!("({} in total)", pods.len()));
    text.headings(1, "Namespace\tName\t\tCPU Requests\tCPU Limits\tMemory Requests\tMemory Limits\tAge");
    for pod in pods {
        let totals = totals(std::slice::from_ref(pod));
        let [cpu, memory] = ["cpu", "memory"].map(|name| cells(&totals, name));
        let age = age(pod.time("metadata.creationTimestamp"));
        text.line(1, &format!("{}\t{}\t\t{cpu}\t{memory}\t{age}", pod.namespace(), pod.name()));
    }
    text.line(0, "Allocated resources:\n  (Total limits may be over 100 percent, i.e., overcommitted.)");
    text.headings(1, "Resource\tRequests\tLimits");
    let others = allocatable.entries("").into_iter().map(|(name, _)| name);
    let mut others: Vec<_> =
        others.filter(|name| *name != "pods" && !STANDARD_RESOURCES.contains(name)).collect();
    others.sort_by_key(|name| !name.starts_with("hugepages-"));
    let totals = totals(pods);
    for name in STANDARD_RESOURCES.into_iter().chain(others) {
        text.line(1, &format!("{name}\t{}", cells(&totals, name)));
    }
}

/// The sum of each resource, and the notation of its first term.
type Total = BTreeMap<String, (Quantity, Option<Notation>)>;

fn total(pods: &[Value], side: Side) -> Total {
    let field = if side == Side::Requests { "resources.requests" } else { "resources.limits" };
    let mut total = Total::new();
    for pod in pods {
        for (name, amount) in pod_total(pod, side) {
            let (sum, _) = total.entry(name).or_default();
            *sum = *sum + amount;
        }
        let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
        for (name, term) in [&pod["spec"]].into_iter().chain(containers).flat_map(|item| item.entries(field))
        {
            if let Ok((amount, notation)) = Quantity::parse_with_notation(term.text(""))
                && !amount.is_zero()
            {
                total.entry(name.to_owned()).or_default().1.get_or_insert(notation);
            }
        }
    }
    total
}

/// Formats the sum of a resource and, except for extended resources, its percentage of allocatable.
fn share(total: &Total, name: &str, allocatable: &Value) -> String {
    let (sum, notation) = total.get(name).copied().unwrap_or_default();
    let shown = sum.text(notation.unwrap_or_default());
    if !STANDARD_RESOURCES.contains(&name) && !name.starts_with("hugepages-") {
        return shown;
    }
    let all = Quantity::parse(allocatable[name].text("")).unwrap_or_default();
    // In floating point, because kubectl's percentages are truncated from that.
    let percent = if all.is_zero() { 0.0 } else { sum.milli() as f64 / all.milli() as f64 * 100.0 };
    format!("{shown} ({}%)", percent as i64)
}
