//! From a namespace's labels to what its pods must keep to.

use std::collections::BTreeMap;
use std::fmt;

use api::{Cause, FieldError};

/// How strict, from anything goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

/// A level as of a version; `None` is the latest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) level: Level,
    /// The minor version.
    pub(super) version: Option<u32>,
}

/// What is rejected, what is warned about, and what the audit log is told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) enforce: Rule,
    pub(super) warn: Rule,
    pub(super) audit: Rule,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        })?;
        match self.version {
            Some(minor) => write!(f, ":v1.{minor}"),
            None => f.write_str(":latest"),
        }
    }
}

impl Policy {
    /// The policy, and what is wrong with the labels. Malformed enforcement is strict, a malformed
    /// warning is silent.
    pub(super) fn of(labels: &BTreeMap<String, String>) -> (Self, Vec<FieldError>) {
        let mut violations = Vec::new();
        let mut rule = |mode: &str, otherwise: Level| {
            let level = label(
                labels,
                mode,
                parse_level,
                "must be one of privileged, baseline, restricted",
                &mut violations,
            );
            let key = format!("{mode}-version");
            let version =
                label(labels, &key, parse_version, "must be \"latest\" or \"v1.x\"", &mut violations);
            (level.map(|level| level.unwrap_or(otherwise)), version.map(Option::flatten), level == Some(None))
        };
        let (enforce, enforce_version, is_malformed) = rule("enforce", Level::Restricted);
        let (audit, audit_version, _) = rule("audit", Level::Privileged);
        let (warn, warn_version, _) = rule("warn", Level::Privileged);
        let enforce = Rule { level: enforce.unwrap_or_default(), version: enforce_version.flatten() };
        let audit = Rule { level: audit.unwrap_or_default(), version: audit_version.flatten() };
        let warn_rule = Rule { level: warn.unwrap_or_default(), version: warn_version.flatten() };
        let mut policy = Self { enforce, warn: warn_rule, audit };
        if warn.is_none() && !is_malformed && enforce.level > Level::Privileged {
            policy.warn.level = enforce.level;
            if warn_version.is_none() {
                policy.warn.version = enforce.version;
            }
        }
        (policy, violations)
    }
}

/// A label's value: absent, malformed, or parsed.
fn label<T>(
    labels: &BTreeMap<String, String>,
    name: &str,
    parse: fn(&str) -> Option<T>,
    rule: &str,
    violations: &mut Vec<FieldError>,
) -> Option<Option<T>> {
    let key = format!("pod-security.kubernetes.io/{name}");
    let value = labels.get(&key)?;
    let parsed = parse(value);
    if parsed.is_none() {
        let message = format!("Invalid value: {value:?}: {rule}");
        violations.push(FieldError {
            cause: Cause::Invalid,
            field: format!("metadata.labels[{key}]"),
            message,
        });
    }
    Some(parsed)
}

fn parse_level(text: &str) -> Option<Level> {
    match text {
        "privileged" => Some(Level::Privileged),
        "baseline" => Some(Level::Baseline),
        "restricted" => Some(Level::Restricted),
        _ => None,
    }
}

fn parse_version(text: &str) -> Option<Option<u32>> {
    if text == "latest" {
        return Some(None);
    }
    let minor = text.strip_prefix("v1.")?;
    let is_plain =
        minor == "0" || (!minor.starts_with('0') && minor.bytes().all(|byte| byte.is_ascii_digit()));
    minor.parse().ok().filter(|_| is_plain).map(Some)
}
