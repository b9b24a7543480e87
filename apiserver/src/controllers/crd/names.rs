//! Resolves name conflicts between CRDs (upstream's `NamingConditionController` and `EstablishingController`).

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::{Value, json};

use crate::error::aggregate;
use crate::registry::crd::set_condition;

const APPROVAL: &str = "api-approved.kubernetes.io";

/// Whether objects of the kind may be served.
pub(super) fn is_established(crd: &Value) -> bool {
    condition(crd, "Established").is_some_and(|condition| condition["status"] == "True")
}

fn condition<'a>(crd: &'a Value, kind: &str) -> Option<&'a Value> {
    crd["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == kind)
}

/// The part of a CRD that [`desired_status`] and a reference to it need, which is small whatever its schemas.
pub(super) fn summary(crd: &Value) -> Value {
    let metadata = &crd["metadata"];
    let spec = &crd["spec"];
    json!({
        "metadata": {
            "name": metadata["name"],
            "uid": metadata["uid"],
            "resourceVersion": metadata["resourceVersion"],
            "deletionTimestamp": metadata["deletionTimestamp"],
            "annotations": {APPROVAL: metadata["annotations"][APPROVAL]},
        },
        "spec": {"group": spec["group"], "names": spec["names"], "conversion": spec["conversion"]},
        "status": crd["status"],
    })
}

/// The names that a CRD asks for or holds. Two CRDs without a common one cannot conflict.
pub(super) fn claimed(crd: &Value) -> BTreeSet<String> {
    let both = [&crd["spec"]["names"], &crd["status"]["acceptedNames"]];
    let single =
        both.iter().flat_map(|names| ["plural", "singular", "kind", "listKind"].map(|field| &names[field]));
    let short = both.iter().flat_map(|names| names["shortNames"].items());
    single.chain(short).filter_map(Value::as_str).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The CRD's desired status; `None` if it is current.
pub(super) fn desired_status<'a>(
    crd: &Value,
    all: impl IntoIterator<Item = &'a Value>,
    now: &str,
) -> Option<Value> {
    let (wanted, held) = (&crd["spec"]["names"], &crd["status"]["acceptedNames"]);
    let others = all.into_iter().filter(|other| {
        other["spec"]["group"] == crd["spec"]["group"] && other["metadata"]["name"] != crd["metadata"]["name"]
    });
    let (mut resources, mut kinds) = (BTreeSet::new(), BTreeSet::new());
    for names in others.map(|other| &other["status"]["acceptedNames"]) {
        resources.extend([names["plural"].str(), names["singular"].str()]);
        resources.extend(names["shortNames"].items().iter().filter_map(Value::as_str));
        kinds.extend([names["kind"].str(), names["listKind"].str()]);
    }

    let mut accepted = held.as_object().cloned().unwrap_or_default();
    let mut conflict = None;
    let mut check = |field: &str, names: Vec<&str>, taken: &BTreeSet<&str>, reason: &'static str| {
        let in_use = names.iter().filter(|name| !name.is_empty() && taken.contains(*name));
        match aggregate(in_use.map(|name| format!("{name:?} is already in use"))) {
            Some(message) => conflict = Some((reason, message)),
            None if wanted[field].is_null() => drop(accepted.remove(field)),
            None => drop(accepted.insert(field.to_owned(), wanted[field].clone())),
        }
    };
    check("plural", vec![wanted["plural"].str()], &resources, "PluralConflict");
    check("singular", vec![wanted["singular"].str()], &resources, "SingularConflict");
    let short = wanted["shortNames"].items().iter().filter_map(Value::as_str).collect();
    check("shortNames", short, &resources, "ShortNamesConflict");
    check("kind", vec![wanted["kind"].str()], &kinds, "KindConflict");
    check("listKind", vec![wanted["listKind"].str()], &kinds, "ListKindConflict");
    check("categories", Vec::new(), &kinds, "");

    let names = match &conflict {
        Some((reason, message)) => ("False", *reason, message.as_str()),
        None => ("True", "NoConflicts", "no conflicts found"),
    };
    let ca_bundle = crd["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"].str();
    let established = match () {
        () if is_established(crd) => None,
        () if conflict.is_none() && api::validation::ca_bundle_error(ca_bundle).is_some() => {
            Some(("False", "InvalidCABundle", "The conversion webhook CABundle is invalid"))
        }
        () if conflict.is_none() => {
            Some(("True", "InitialNamesAccepted", "the initial names have been accepted"))
        }
        () => Some(("False", "NotAccepted", "not all names are accepted")),
    };
    let mut status = crd["status"].clone();
    status["acceptedNames"] = accepted.into();
    set_condition(&mut status, "NamesAccepted", names, now);
    if let Some(established) = established {
        set_condition(&mut status, "Established", established, now);
    }
    if let Some((value, reason, message)) = approval(crd) {
        set_condition(&mut status, "KubernetesAPIApprovalPolicyConformant", (value, reason, &message), now);
    }
    (status != crd["status"]).then_some(status)
}

/// The API approval condition, for CRDs in the `k8s.io` and `kubernetes.io` groups.
fn approval(crd: &Value) -> Option<(&'static str, &'static str, String)> {
    let group = crd["spec"]["group"].str();
    let is_protected =
        |domain: &str| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if !is_protected("k8s.io") && !is_protected("kubernetes.io") {
        return None;
    }
    let why = crd["metadata"]["annotations"][APPROVAL].str();
    Some(if why.starts_with("unapproved") {
        ("False", "UnapprovedAnnotation", format!("not approved: {why:?}"))
    } else {
        ("True", "ApprovedAnnotation", format!("approved in {why}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crd(plural: &str, kind: &str, short: &str) -> Value {
        json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {"group": "example.com", "names": {
            "plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List"), "shortNames": [short]}}})
    }

    #[test]
    fn a_crd_with_a_placeholder_for_its_ca_bundle_is_not_established() {
        let mut crd = crd("widgets", "Widget", "wd");
        crd["spec"]["conversion"] = json!({"webhook": {"clientConfig": {"caBundle": "Cg=="}}});
        crd["status"] = desired_status(&crd, &[], "now").unwrap();
        assert_eq!(condition(&crd, "Established").unwrap()["reason"], "InvalidCABundle");

        crd["spec"]["conversion"].take();
        crd["status"] = desired_status(&crd, &[], "now").unwrap();
        assert!(is_established(&crd));
    }

    #[test]
    fn every_short_name_in_use_is_reported() {
        let mut first = crd("widgets", "Widget", "wd");
        first["status"] = desired_status(&first, &[], "now").unwrap();
        let mut second = crd("others", "Other", "");
        second["spec"]["names"]["shortNames"] = json!(["wd", "free", "widget"]);

        let status = desired_status(&second, &[first], "now").unwrap();
        assert_eq!(
            status["conditions"][0]["message"],
            r#"["wd" is already in use, "widget" is already in use]"#
        );
    }

    #[test]
    fn the_first_crd_gets_the_names_and_the_second_a_conflict() {
        let mut first = crd("widgets", "Widget", "wd");
        first["status"] = desired_status(&first, &[first.clone()], "now").unwrap();
        assert!(is_established(&first));
        assert_eq!(desired_status(&first, &[first.clone()], "later"), None);

        first["spec"]["group"] = "example.k8s.io".into();
        first["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "unapproved, a test"});
        let condition = desired_status(&first, &[], "now").unwrap()["conditions"][2].take();
        assert_eq!(
            (&condition["status"], &condition["reason"]),
            (&json!("False"), &json!("UnapprovedAnnotation"))
        );
        first["spec"]["group"] = "example.com".into();

        let second = crd("others", "Widget", "wd");
        let status = desired_status(&second, &[first, second.clone()], "now").unwrap();
        assert_eq!(status["acceptedNames"], json!({"plural": "others"}));
        assert_eq!(status["conditions"][0]["reason"], "ListKindConflict");
        assert_eq!(status["conditions"][0]["message"], "\"WidgetList\" is already in use");
        assert_eq!(status["conditions"][1]["reason"], "NotAccepted");
    }
}
