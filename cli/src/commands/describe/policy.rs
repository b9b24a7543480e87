//! Namespaces and the kinds that set limits: quotas, limit ranges, budgets, priorities and network policies.

use std::collections::BTreeSet;

use anyhow::Result;
use api::quantity::Quantity;
use serde_json::Value;

use super::related;
use super::text::{ANNOTATIONS, CREATED, INLINE_ANNOTATIONS, LABELS, NAME, NAMESPACE, PrefixWriter};
use crate::lookup::{Lookup, selector};
use crate::session::Session;

const LIMITS: &str = "Type\tResource\tMin\tMax\tDefault Request\tDefault Limit\tMax Limit/Request Ratio";

/// Part of kubectl's output for a quota with scopes.
#[rustfmt::skip]
const SCOPES: [(&str, &str); 4] = [
    ("BestEffort", "Matches all pods that do not have resource requirements set. These pods have a best effort quality of service."),
    ("NotBestEffort", "Matches all pods that have at least one resource requirement set. These pods have a burstable or guaranteed quality of service."),
    ("NotTerminating", "Matches all pods that do not have an active deadline. These pods usually include long running pods whose container command is not expected to terminate."),
    ("Terminating", "Matches all pods that have an active deadline. These pods have a limited lifespan on a node before being actively terminated by the system."),
];

pub(super) async fn namespace(text: &mut PrefixWriter, session: &Session, namespace: &Value) -> Result<()> {
    text.lines(0, namespace, &[NAME, LABELS, ANNOTATIONS, "Status:\t{status.phase}"]);
    text.conditions(namespace);
    let quotas = related(session, "resourcequotas", namespace.name(), "", "").await?;
    text.line(0, if quotas.is_empty() { "\nNo resource quota." } else { "\nResource Quotas" });
    for quota in &quotas {
        text.lines(1, quota, &[NAME]);
        scopes(text, 1, "* ", quota);
        text.line(1, "Resource\tUsed\tHard\n  --------\t---\t---");
        for (name, hard) in quota.entries("status.hard") {
            let used = quota["status"]["used"][name].as_str().unwrap_or("0");
            text.line(1, &format!("{name}\t{used}\t{}", hard.text("")));
        }
    }
    let ranges = related(session, "limitranges", namespace.name(), "", "").await?;
    if ranges.is_empty() {
        text.line(0, "\nNo LimitRange resource.");
    } else {
        let underline = LIMITS.replace(|character| character != '\t', "-");
        text.line(0, &format!("\nResource Limits\n {LIMITS}\n {underline}"));
    }
    ranges.iter().for_each(|range| limits(text, " ", range));
    Ok(())
}

pub(super) fn quota(text: &mut PrefixWriter, quota: &Value) {
    text.lines(0, quota, &[NAME, NAMESPACE]);
    scopes(text, 0, " * ", quota);
    text.headings(0, "Resource\tUsed\tHard");
    for (name, hard) in quota.entries("status.hard") {
        let parse = |amount: &Value| Quantity::parse_with_notation(amount.text("")).unwrap_or_default();
        let ((used, own), (_, notation)) = (parse(&quota["status"]["used"][name]), parse(hard));
        let used = if own == notation { used } else { Quantity::from_value(used.value()) };
        text.line(0, &format!("{name}\t{}\t{}", used.text(notation), hard.text("")));
    }
}

pub(super) fn limit_range(text: &mut PrefixWriter, range: &Value) {
    text.lines(0, range, &[NAME, NAMESPACE]);
    text.headings(0, LIMITS);
    limits(text, "", range);
}

pub(super) fn disruption_budget(text: &mut PrefixWriter, budget: &Value) {
    text.lines(
        0,
        budget,
        &[
            NAME,
            NAMESPACE,
            "Min available:\t{spec.minAvailable?}",
            "Max unavailable:\t{spec.maxUnavailable?}",
        ],
    );
    text.lines(0, budget, &["Selector:\t{labelselector spec.selector|<unset>}", "Status:"]);
    text.lines(
        2,
        &budget["status"],
        &["Allowed disruptions:\t{disruptionsAllowed|0}", "Current:\t{currentHealthy|0}"],
    );
    text.lines(2, &budget["status"], &["Desired:\t{desiredHealthy|0}", "Total:\t{expectedPods|0}"]);
}

pub(super) fn priority_class(text: &mut PrefixWriter, class: &Value) {
    text.lines(0, class, &[NAME, "Value:\t{value|0}", "GlobalDefault:\t{globalDefault|false}"]);
    text.lines(
        0,
        class,
        &["PreemptionPolicy:\t{preemptionPolicy}", "Description:\t{description}", INLINE_ANNOTATIONS],
    );
}

pub(super) fn network_policy(text: &mut PrefixWriter, policy: &Value) {
    let spec = &policy["spec"];
    text.lines(
        0,
        policy,
        &[NAME, NAMESPACE, "Created on:\t{gotime metadata.creationTimestamp}", LABELS, ANNOTATIONS, "Spec:"],
    );
    let pods = selector(&spec["podSelector"]);
    let all = "<none> (Allowing the specific traffic to all pods in this namespace)";
    text.line(1, &format!("PodSelector:     {}", if pods.is_empty() { all } else { &pods }));
    for (kind, peers, end) in [("Ingress", "From", "source"), ("Egress", "To", "destination")] {
        let direction = kind.to_lowercase();
        if !spec.texts("policyTypes").contains(&kind) {
            text.line(1, &format!("Not affecting {direction} traffic"));
            continue;
        }
        text.line(1, &format!("Allowing {direction} traffic:"));
        if spec.items(&direction).is_empty() {
            text.line(2, &format!("<none> (Selected pods are isolated for {direction} connectivity)"));
        }
        for (index, item) in spec.items(&direction).iter().enumerate() {
            if index > 0 {
                text.line(2, "----------");
            }
            rule(text, item, peers, end);
        }
    }
    text.lines(1, spec, &["Policy Types: {words policyTypes|<none>}"]);
}

fn rule(text: &mut PrefixWriter, rule: &Value, title: &str, end: &str) {
    if rule.items("ports").is_empty() {
        text.line(2, "To Port: <any> (traffic allowed to all ports)");
    }
    for port in rule.items("ports") {
        let line = if port.has("endPort") {
            "To Port Range: {port}-{endPort}/{protocol}"
        } else {
            "To Port: {go port}/{protocol}"
        };
        text.lines(2, port, &[line]);
    }
    let peers = rule.items(&title.to_lowercase());
    if peers.is_empty() {
        text.line(2, &format!("{title}: <any> (traffic not restricted by {end})"));
    }
    for peer in peers {
        text.line(2, &format!("{title}:"));
        text.lines(
            3,
            peer,
            &[
                "NamespaceSelector: {labelselector namespaceSelector?}",
                "PodSelector: {labelselector podSelector?}",
            ],
        );
        text.optional(3, &peer["ipBlock"], &["IPBlock:", "  CIDR: {cidr}", "  Except: {words except}"]);
    }
}

fn scopes(text: &mut PrefixWriter, level: usize, bullet: &str, quota: &Value) {
    let mut scopes = quota.texts("spec.scopes");
    scopes.sort_unstable();
    if !scopes.is_empty() {
        text.field(level, "Scopes", &scopes.join(", "));
    }
    for (_, meaning) in SCOPES.iter().filter(|(scope, _)| scopes.contains(scope)) {
        text.line(level, &format!("{bullet}{meaning}"));
    }
}

fn limits(text: &mut PrefixWriter, indent: &str, range: &Value) {
    let columns = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
    for item in range.items("spec.limits") {
        let names: BTreeSet<_> =
            columns.iter().flat_map(|column| item.entries(column)).map(|(name, _)| name).collect();
        for name in names {
            let cells = columns.map(|column| item[column][name].as_str().unwrap_or("-"));
            text.line(0, &format!("{indent}{}\t{name}\t{}", item.text("type"), cells.join("\t")));
        }
    }
}

pub(super) fn device_taint_rule(text: &mut PrefixWriter, rule: &Value) {
    text.lines(0, rule, &[NAME, LABELS, ANNOTATIONS, CREATED]);
    match rule.at("spec.deviceSelector") {
        Value::Null => text.field(0, "Device Selector", "<none> (selects no device)"),
        selector => text.lines(
            0,
            selector,
            &[
                "Device Selector:",
                "  Driver:\t{driver|<any>}",
                "  Pool:\t{pool|<any>}",
                "  Device:\t{device|<any>}",
            ],
        ),
    }
    text.field(0, "Taint", &crate::lookup::taint(rule.at("spec.taint")));
    text.lines(0, rule, &["Time Added:\t{time spec.taint.timeAdded?}"]);
    text.conditions(rule);
}
