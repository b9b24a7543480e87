//! Converts the deprecated AppArmor annotations to `appArmorProfile` fields (KEP-24).

use serde_json::{Value, json};

use crate::json::JsonExt;

pub(crate) const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const LOCALHOST_PREFIX: &str = "localhost/";
const MAX_PROFILE_LENGTH: usize = 4095;

/// Sets `appArmorProfile` on a new pod's containers from its annotations. Returns deprecation warnings.
pub fn fill_in(pod: &mut Value) -> Vec<String> {
    let mut annotations = pod["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    let mut warnings = Vec::new();
    if pod["spec"]["os"]["name"] == "windows" || !annotations.keys().any(|name| name.starts_with(PREFIX)) {
        return warnings;
    }
    let pod_profile = pod["spec"]["securityContext"]["appArmorProfile"].clone();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in pod["spec"].get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let name = format!("{PREFIX}{}", container["name"].str());
            let has_own = !container["securityContext"]["appArmorProfile"].is_null();
            // Only the first container of a name gets a copy: validation rejects the others.
            let Some(annotation) = annotations.remove(&name).filter(|_| !has_own) else { continue };
            let profile = profile(annotation.str());
            if profile.as_ref() == Some(&pod_profile) {
                continue;
            }
            if let Some(profile) = profile {
                container["securityContext"]["appArmorProfile"] = profile;
            }
            warnings.push(format!(
                "metadata.annotations[{name}]: deprecated since v1.30; use the \"appArmorProfile\" field instead"
            ));
        }
    }
    warnings
}

/// The `AppArmorProfile` that an annotation's value stands for; `None` if the value is invalid.
pub(crate) fn profile(annotation: &str) -> Option<Value> {
    match (annotation, annotation.strip_prefix(LOCALHOST_PREFIX)) {
        ("unconfined", _) => Some(json!({"type": "Unconfined"})),
        ("runtime/default", _) => Some(json!({"type": "RuntimeDefault"})),
        (_, Some(name)) if !name.is_empty() && name.trim() == name && name.len() <= MAX_PROFILE_LENGTH => {
            Some(json!({"type": "Localhost", "localhostProfile": name}))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_become_fields_where_there_is_none() {
        for (annotation, pod_profile, field, warns) in [
            ("unconfined", Value::Null, json!({"type": "Unconfined"}), true),
            ("unconfined", json!({"type": "Unconfined"}), Value::Null, false),
            ("localhost/x", Value::Null, json!({"type": "Localhost", "localhostProfile": "x"}), true),
            ("localhost/", Value::Null, Value::Null, true),
        ] {
            let mut pod = json!({"metadata": {"annotations": {format!("{PREFIX}c"): annotation}},
                "spec": {"containers": [{"name": "c"}], "securityContext": {"appArmorProfile": pod_profile}}});
            assert_eq!(fill_in(&mut pod).is_empty(), !warns, "{annotation}");
            assert_eq!(pod["spec"]["containers"][0]["securityContext"]["appArmorProfile"], field);
        }
    }
}
