//! Merges and compares tolerations (upstream's `util/tolerations`).

use std::collections::HashSet;

use api::json::JsonExt;
use serde_json::Value;

/// Merging compares each toleration with each other. Of more than these, only exact duplicates are dropped.
const MAX_MERGED_TOLERATIONS: usize = 64;

/// Merges tolerations into those of a pod's spec.
pub(super) fn add(spec: &mut Value, more: Vec<Value>) {
    if !more.is_empty() {
        spec["tolerations"] = merge(spec["tolerations"].items().iter().cloned().chain(more).collect()).into();
    }
}

/// Tolerations without those that another one covers.
fn merge(all: Vec<Value>) -> Vec<Value> {
    if all.len() > MAX_MERGED_TOLERATIONS {
        let mut seen = HashSet::new();
        return all.iter().filter(|toleration| seen.insert(*toleration)).cloned().collect();
    }
    let mut kept: Vec<Value> = Vec::new();
    for (index, toleration) in all.iter().enumerate() {
        let earlier = kept.iter().any(|other| covers(other, toleration));
        let later = all[index + 1..].iter().any(|other| other != toleration && covers(other, toleration));
        if !earlier && !later {
            kept.push(toleration.clone());
        }
    }
    kept
}

/// Whether `wide` tolerates everything that `narrow` does.
pub(super) fn covers(wide: &Value, narrow: &Value) -> bool {
    if wide == narrow {
        return true;
    }
    let same = |name: &str| wide[name].str() == narrow[name].str();
    let exists = wide["operator"].str() == "Exists";
    let key = same("key") || (wide["key"].str().is_empty() && exists);
    let effect = same("effect") || wide["effect"].str().is_empty();
    let seconds = |toleration: &Value| toleration["tolerationSeconds"].as_i64();
    let long_enough = wide["effect"].str() != "NoExecute"
        || seconds(wide).is_none_or(|max| seconds(narrow).is_some_and(|seconds| seconds <= max));
    key && effect && long_enough && (exists || (narrow["operator"].str() == "Equal" && same("value")))
}
