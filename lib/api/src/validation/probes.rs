//! Validation of probes and lifecycle hooks.

use super::field::{ErrorList, FieldCursor};
use super::formats::{http_header, port_name};
use super::pods::PodContext;
use crate::json::JsonExt;

type Rule = fn(&FieldCursor, &PodContext<'_>, &mut ErrorList);

/// The handlers of a probe or hook, each with its validator, in upstream's order.
const HANDLERS: &[(&str, Rule)] = &[
    ("exec", |it, _, errs| {
        it.field("command").must_be_set(errs);
    }),
    ("httpGet", |it, _, errs| {
        it.field("path").must_be_set(errs);
        validate_port(&it.field("port"), errs);
        it.field("scheme").may_be_one_of(&["HTTP", "HTTPS"], errs);
        for header in it.field("httpHeaders").value.items() {
            it.field("httpHeaders").with_value(&header["name"]).may_be(http_header, errs);
        }
    }),
    ("tcpSocket", |it, _, errs| validate_port(&it.field("port"), errs)),
    ("grpc", |it, _, errs| validate_port(&it.field("port"), errs)),
    ("sleep", |it, pod, errs| {
        let (seconds, max) = (it.field("seconds").int(), pod.grace_period);
        if max.is_some_and(|max| !(0..=max).contains(&seconds)) {
            let max = max.unwrap_or_default();
            let msg = format!("must be non-negative and less than terminationGracePeriodSeconds ({max})");
            it.with_value(&seconds.into()).invalid(errs, &msg);
        }
    }),
];

/// Validates a port number or name.
pub(super) fn validate_port(port: &FieldCursor, errs: &mut ErrorList) {
    if port.value.is_string() {
        port.may_be(port_name, errs);
    } else {
        port.or_zero().within(1, 65535, errs);
    }
}

fn validate_handler(handler: &FieldCursor, pod: &PodContext<'_>, errs: &mut ErrorList) {
    let mut found = 0;
    for (field, rule) in HANDLERS.iter().filter(|(field, _)| handler.field(field).is_set()) {
        if found > 0 {
            handler.field(field).forbidden(errs, "may not specify more than 1 handler type");
        } else {
            rule(&handler.field(field), pod, errs);
        }
        found += 1;
    }
    if found == 0 {
        handler.required(errs, "must specify a handler type");
    }
}

pub(super) fn validate_lifecycle(lifecycle: &FieldCursor, pod: &PodContext<'_>, errs: &mut ErrorList) {
    for hook in ["postStart", "preStop"].iter().map(|hook| lifecycle.field(hook)).filter(FieldCursor::is_set)
    {
        validate_handler(&hook, pod, errs);
    }
}

pub(super) fn validate_probes(container: &FieldCursor, pod: &PodContext<'_>, errs: &mut ErrorList) {
    for kind in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let probe = container.field(kind);
        if !probe.is_set() {
            continue;
        }
        validate_handler(&probe, pod, errs);
        for field in
            ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
        {
            probe.field(field).not_negative(errs);
        }
        let (grace, successes) =
            (probe.field("terminationGracePeriodSeconds"), probe.field("successThreshold"));
        if grace.is_set() && grace.int() <= 0 {
            grace.invalid(errs, "must be greater than 0");
        }
        if kind == "readinessProbe" {
            if grace.is_set() {
                grace.invalid(errs, "must not be set for readinessProbes");
            }
        } else if successes.int() != 1 {
            successes.invalid(errs, "must be 1");
        }
    }
}
