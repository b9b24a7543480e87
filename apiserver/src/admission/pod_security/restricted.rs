//! The checks that the `restricted` level adds to `baseline`.

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::Value;

use super::Violation;
use super::baseline::{is_bad_profile, seccomp as baseline_seccomp, violation};
use super::standards::{bad_containers, named, plural, quoted, setters};

const VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

pub(super) fn privilege_escalation(pod: &Value) -> Option<Violation> {
    let bad =
        bad_containers(pod, |container| container["securityContext"]["allowPrivilegeEscalation"] != false);
    let detail = || format!("{} must set securityContext.allowPrivilegeEscalation=false", named(&bad));
    if bad.is_empty() { None } else { violation("allowPrivilegeEscalation != false", detail()) }
}

pub(super) fn capabilities(pod: &Value) -> Option<Violation> {
    let list = |container: &'_ Value, name: &str| -> Vec<String> {
        let list =
            container["securityContext"]["capabilities"][name].items().iter().filter_map(Value::as_str);
        list.map(str::to_owned).collect()
    };
    let not_dropping =
        bad_containers(pod, |container| !list(container, "drop").iter().any(|name| name == "ALL"));
    let mut added = BTreeSet::new();
    let adding = bad_containers(pod, |container| {
        let forbidden: Vec<_> =
            list(container, "add").into_iter().filter(|name| name != "NET_BIND_SERVICE").collect();
        let is_bad = !forbidden.is_empty();
        added.extend(forbidden);
        is_bad
    });
    let mut details = Vec::new();
    if !not_dropping.is_empty() {
        details
            .push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named(&not_dropping)));
    }
    if !adding.is_empty() {
        let added = quoted(added);
        details
            .push(format!("{} must not include {added} in securityContext.capabilities.add", named(&adding)));
    }
    if details.is_empty() { None } else { violation("unrestricted capabilities", details.join("; ")) }
}

pub(super) fn volumes(pod: &Value) -> Option<Violation> {
    let is_allowed = |volume: &&Value| VOLUMES.iter().any(|kind| volume.get(*kind).is_some());
    let bad: Vec<_> = pod["spec"]["volumes"].items().iter().filter(|volume| !is_allowed(volume)).collect();
    if bad.is_empty() {
        return None;
    }
    let kinds = bad.iter().map(|volume| volume.members().find(|(field, _)| *field != "name"));
    let kinds: BTreeSet<_> = kinds.map(|kind| kind.map_or("unknown", |(field, _)| field)).collect();
    let (volumes, uses) = (plural("volume", "volumes", bad.len()), plural("uses", "use", bad.len()));
    let what = plural("restricted volume type", "restricted volume types", kinds.len());
    let names = quoted(bad.iter().map(|volume| volume["name"].str()));
    violation("restricted volume types", format!("{volumes} {names} {uses} {what} {}", quoted(kinds)))
}

pub(super) fn run_as_non_root(pod: &Value) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let of_pod = pod["spec"]["securityContext"]["runAsNonRoot"].as_bool();
    let own = |container: &Value| container["securityContext"]["runAsNonRoot"].as_bool();
    let rejecting = bad_containers(pod, |container| own(container) == Some(false));
    if let Some(who) = setters(of_pod == Some(false), &rejecting) {
        return violation(REASON, format!("{who} must not set securityContext.runAsNonRoot=false"));
    }
    let unset = bad_containers(pod, |container| own(container).is_none() && of_pod != Some(true));
    let detail = || format!("pod or {} must set securityContext.runAsNonRoot=true", named(&unset));
    if unset.is_empty() { None } else { violation(REASON, detail()) }
}

pub(super) fn run_as_user(pod: &Value) -> Option<Violation> {
    let is_root = |context: &Value| context["runAsUser"] == 0;
    let by = bad_containers(pod, |container| is_root(&container["securityContext"]));
    let who = setters(is_root(&pod["spec"]["securityContext"]), &by)?;
    violation("runAsUser=0", format!("{who} must not set runAsUser=0"))
}

pub(super) fn seccomp(pod: &Value) -> Option<Violation> {
    if let Some(violation) = baseline_seccomp(pod) {
        return Some(violation);
    }
    let of_pod = &pod["spec"]["securityContext"];
    let by_pod = of_pod.get("seccompProfile").is_some()
        && !is_bad_profile(of_pod, "seccompProfile", &mut BTreeSet::new());
    let unset = bad_containers(pod, |c| !by_pod && c["securityContext"].get("seccompProfile").is_none());
    let rule = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    if unset.is_empty() {
        None
    } else {
        violation("seccompProfile", format!("pod or {} {rule}", named(&unset)))
    }
}
