//! Validation of CustomResourceDefinitions.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::compare::string_set;
use super::super::field::{ErrorList, FieldCursor, add_all, is_full};
use super::super::formats::{dns_1035_label, dns_subdomain};
use super::super::{ca_bundle_error, metadata, webhooks};
use super::{defaults, internal, keywords, structural, versions};
use crate::json::JsonExt;

const APPROVED: &str = "api-approved.kubernetes.io";

pub(crate) fn validate_crd(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let new = &internal::to_internal(new);
    let object = FieldCursor::root(new);
    match old {
        Some(old) => metadata::validate_generic_update(&object, old, errs),
        None => {
            let names = object.field("spec.names.plural").str();
            let expected = format!("{names}.{}", object.field("spec.group").str());
            let check = |name: &str| {
                let msg = "must be spec.names.plural+\".\"+spec.group".to_owned();
                dns_subdomain(name).into_iter().chain((name != expected).then_some(msg)).collect()
            };
            metadata::validate_generic(&object, check, errs);
        }
    }
    let accepted = object.field("status.acceptedNames");
    if subresource == "status" {
        validate_names(&accepted, errs);
        return;
    }
    validate_spec(&object.field("spec"), old, errs);
    if let Some(old) = old {
        validate_immutable_fields(&object.field("spec"), old, errs);
    }
    validate_names(&accepted, errs);
    validate_stored_versions(&object, errs);
    validate_approval(&object, old, errs);
    let preserves = object.field("spec.preserveUnknownFields");
    if preserves.is_true() && old.is_none_or(|old| old["spec"]["preserveUnknownFields"] != true) {
        let msg = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        preserves.invalid(errs, msg);
    }
}

fn validate_spec(spec: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let group = spec.field("group");
    if group.must_be_set(errs) {
        let msgs = dns_subdomain(group.str());
        if !msgs.is_empty() {
            group.invalid(errs, &msgs.join(","));
        } else if !group.str().contains('.') {
            group.invalid(errs, "should be a domain with at least one dot");
        }
    }
    spec.field("scope").must_be_one_of(&["Cluster", "Namespaced"], errs);
    let all = spec.field("versions");
    if !spec.field("validation.openAPIV3Schema").is_set() {
        for version in all.items().filter(|version| !version.field("schema.openAPIV3Schema").is_set()) {
            version.field("schema.openAPIV3Schema").required(errs, "");
        }
    }
    let preserves = spec.field("preserveUnknownFields");
    if preserves.is_true() && all.items().chain([*spec]).any(|part| has_defaults(part.value)) {
        preserves.invalid(errs, "must be false in order to use defaults in the schema");
    }
    all.items().for_each(|version| validate_version(&version, spec, old, errs));
    let names_used: BTreeSet<_> = all.items().map(|version| version.field("name").str()).collect();
    let stored = all.items().filter(|version| version.field("storage").is_true()).count();
    if names_used.len() < all.len() {
        all.invalid(errs, "must contain unique version names");
    }
    if stored != 1 {
        all.invalid(errs, "must have exactly one version marked as storage version");
    }
    if !spec.field("version").is_empty() {
        validate_label(&spec.field("version"), errs);
    }
    let names = spec.field("names");
    for name in ["plural", "singular", "kind", "listKind"] {
        names.field(name).must_be_set(errs);
    }
    validate_names(&names, errs);
    let has_status = |parts: &Value| parts["status"].is_object();
    let any_status = has_status(&spec.value["subresources"])
        || all.items().any(|it| has_status(&it.value["subresources"]));
    validate_schema(&spec.field("validation"), any_status, old, errs);
    versions::validate_subresources(&spec.field("subresources"), errs);
    versions::validate_columns(&spec.field("additionalPrinterColumns"), errs);
    let (selectable, validation) = (spec.field("selectableFields"), spec.field("validation"));
    if !selectable.is_empty() && !validation.is_set() {
        selectable.invalid_as(errs, "\"\"", "may only be set when validations.schema is included");
    } else {
        let schema = &validation.value["openAPIV3Schema"];
        versions::validate_selectable_fields(
            &selectable,
            schema,
            &spec.field("schema.openAPIV3Schema"),
            errs,
        );
    }
    let strategy = spec.field("conversion.strategy");
    if preserves.is_true() && strategy.is_set() && strategy.str() != "None" {
        strategy.invalid(errs, "must be None if spec.preserveUnknownFields is true");
    }
    validate_conversion(&spec.field("conversion"), old, errs);
}

/// Whether the schema of a version, or the top-level schema, has defaults.
fn has_defaults(part: &Value) -> bool {
    fn any(schema: &Value) -> bool {
        let fields = schema["properties"].as_object().into_iter().flat_map(|fields| fields.values());
        !schema["default"].is_null() || fields.chain(schema.get("items")).any(any)
    }
    ["schema", "validation"].iter().any(|name| any(&part[*name]["openAPIV3Schema"]))
}

fn validate_label(cursor: &FieldCursor, errs: &mut ErrorList) {
    let msgs = dns_1035_label(cursor.str());
    if !msgs.is_empty() {
        cursor.or_empty().invalid(errs, &msgs.join(","));
    }
}

fn validate_version(version: &FieldCursor, spec: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    validate_label(&version.field("name"), errs);
    versions::validate_deprecation(version, errs);
    let parts = [&version.value["subresources"], &spec.value["subresources"]];
    validate_schema(
        &version.field("schema"),
        parts.iter().any(|parts| parts["status"].is_object()),
        old,
        errs,
    );
    versions::validate_subresources(&version.field("subresources"), errs);
    versions::validate_columns(&version.field("additionalPrinterColumns"), errs);
    let (selectable, schema) = (version.field("selectableFields"), version.field("schema.openAPIV3Schema"));
    if !selectable.is_empty() && !schema.is_set() {
        let msg = "may only be set when `version.schema.openAPIV3Schema` is not included";
        selectable.invalid_as(errs, "\"\"", msg);
    } else {
        versions::validate_selectable_fields(&selectable, schema.value, &schema, errs);
    }
}

/// Whether the stored CRD has this schema. For ratcheting, it is not validated again.
fn is_stored_schema(old: Option<&Value>, schema: &Value) -> bool {
    let versions = old.and_then(|old| old["spec"]["versions"].as_array()).into_iter().flatten();
    versions.map(|version| &version["schema"]["openAPIV3Schema"]).any(|known| known == schema)
}

fn validate_schema(validation: &FieldCursor, has_status: bool, old: Option<&Value>, errs: &mut ErrorList) {
    let cursor = validation.field("openAPIV3Schema");
    if !cursor.is_set() || is_full(errs) || is_stored_schema(old, cursor.value) {
        return;
    }
    let before = errs.len();
    if has_status {
        structural::validate_root_with_status(&cursor, errs);
    }
    if cursor.member("nullable").is_true() {
        cursor.member("nullable").forbidden(errs, "nullable cannot be true at the root");
    }
    let unsupported = structural::find_unsupported(cursor.value);
    let mut found = if unsupported.is_none() { structural::validate(&cursor) } else { ErrorList::new() };
    if found.is_empty() && unsupported.is_none() {
        defaults::validate(&cursor, &mut found);
    }
    let has_rules = found.is_empty() && unsupported.is_none();
    add_all(errs, found);
    keywords::validate(&cursor, has_rules, errs);
    // Most unsupported keywords have produced an error of their own.
    if let Some(msg) = unsupported.filter(|_| errs.len() == before) {
        cursor.invalid_as(errs, "\"\"", &msg);
    }
}

fn validate_names(names: &FieldCursor, errs: &mut ErrorList) {
    let mixed = |cursor: &FieldCursor, errs: &mut ErrorList| {
        let msgs = dns_1035_label(&cursor.str().to_lowercase());
        if !cursor.is_empty() && !msgs.is_empty() {
            let msg = format!("may have mixed case, but should otherwise match: {}", msgs.join(","));
            cursor.invalid(errs, &msg);
        }
    };
    for name in ["plural", "singular"] {
        if !names.field(name).is_empty() {
            validate_label(&names.field(name), errs);
        }
    }
    let (kind, list) = (names.field("kind"), names.field("listKind"));
    mixed(&kind, errs);
    mixed(&list, errs);
    names.field("shortNames").items().for_each(|name| validate_label(&name, errs));
    if !kind.is_empty() && kind.str() == list.str() {
        list.invalid(errs, "kind and listKind may not be the same");
    }
    names.field("categories").items().for_each(|name| validate_label(&name, errs));
}

fn validate_conversion(conversion: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let strategy = conversion.field("strategy");
    if !conversion.is_set() {
        return;
    }
    strategy.must_be_one_of(&["None", "Webhook"], errs);
    let client = conversion.field("webhookClientConfig");
    let reviews = conversion.field("conversionReviewVersions");
    if strategy.str() != "Webhook" {
        for field in [client, reviews] {
            if !field.is_empty() {
                field.forbidden(errs, "should not be set when strategy is not set to Webhook");
            }
        }
        return;
    }
    if client.is_set() {
        webhooks::validate_client_config(&client, errs);
        validate_ca_bundle(&client.field("caBundle"), old, errs);
    } else {
        client.required(errs, "required when strategy is set to Webhook");
    }
    if reviews.is_empty() {
        reviews.required(errs, "");
        return;
    }
    webhooks::validate_review_versions(&reviews, true, errs);
}

/// An update may not break the CA bundle of a served kind. A new CRD may have a placeholder, for an injector to replace.
fn validate_ca_bundle(bundle: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    if let Some(old) = old.filter(|old| is_established(old))
        && ca_bundle_error(old["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"].str()).is_none()
        && let Some(msg) = ca_bundle_error(bundle.str())
    {
        bundle.invalid(errs, msg);
    }
}

fn is_established(crd: &Value) -> bool {
    let mut conditions = crd["status"]["conditions"].items().iter();
    conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
}

/// The group, names and scope determine the storage path, and so are immutable.
fn validate_immutable_fields(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let is_established = is_established(old);
    let old = &old["spec"];
    if is_established {
        spec.field("scope").immutable(&old["scope"], errs);
        spec.field("names.kind").immutable(&old["names"]["kind"], errs);
    }
    spec.field("group").immutable(&old["group"], errs);
    spec.field("names.plural").immutable(&old["names"]["plural"], errs);
}

fn validate_stored_versions(object: &FieldCursor, errs: &mut ErrorList) {
    let (stored, versions) = (object.field("status.storedVersions"), object.field("spec.versions"));
    if stored.is_empty() {
        stored.invalid(errs, "must have at least one stored version");
        return;
    }
    // Each stored version is matched by at most one version.
    let mut left = string_set(stored.value);
    for version in versions.items() {
        let name = version.field("name").str();
        if !left.remove(name) && version.field("storage").is_true() {
            stored.invalid(errs, &format!("must have the storage version {name}"));
        }
    }
    for version in stored.items() {
        let name = version.str();
        if left.contains(name) {
            let msg = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            version.invalid(errs, &msg);
        }
    }
}

/// Groups under `k8s.io` and `kubernetes.io` need the `api-approved` annotation.
fn validate_approval(object: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let group = object.field("spec.group").str();
    let is_protected = |suffix: &str| group == suffix || group.ends_with(&format!(".{suffix}"));
    if !is_protected("k8s.io") && !is_protected("kubernetes.io") {
        return;
    }
    let annotations = object.field("metadata.annotations");
    let approved = annotations.key(APPROVED);
    if old.is_some_and(|old| old["metadata"]["annotations"][APPROVED] == *approved.value) {
        return;
    }
    let is_url =
        approved.str().split_once("://").is_some_and(|(scheme, rest)| !scheme.is_empty() && !rest.is_empty());
    let pull = "see https://github.com/kubernetes/enhancements/pull/1111";
    if approved.is_empty() {
        let msg = format!("protected groups must have approval annotation {APPROVED:?}, {pull}");
        approved.required(errs, &msg);
    } else if !approved.str().starts_with("unapproved") && !is_url {
        let msg = format!(
            "protected groups must have approval annotation {APPROVED:?} with either a URL or a reason starting with \"unapproved\", {pull}"
        );
        approved.invalid(errs, &msg);
    }
}
