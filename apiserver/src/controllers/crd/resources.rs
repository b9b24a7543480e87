//! From a CRD to the resources that it makes, one for each served version.

use std::sync::Arc;

use api::json::JsonExt;
use api::printing::Column;
use api::resource::{CUSTOM, Subresource};
use api::schema::ScalePaths;
use api::{Resource, Schema};
use serde_json::Value;

use crate::scheme::versions::Conversion;
use crate::scheme::{Crd, Custom, version_rank};

/// The verbs of a custom resource, in upstream's order.
const VERBS: &[&str] = &["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];

/// The served versions of a kind.
pub(super) fn of(crd: &Value) -> Vec<Custom> {
    let versions = crd["spec"]["versions"].items();
    let Some(stored) = stored(crd) else { return Vec::new() };
    let listed = |version: &Value| {
        if version["name"] == stored.version { stored.clone() } else { Arc::new(resource(crd, version)) }
    };
    let shared = Arc::new(Crd {
        generation: crd["metadata"]["generation"].as_i64().unwrap_or_default(),
        versions: versions.iter().map(listed).collect(),
        stored,
        conversion: Conversion::of(crd),
    });

    let served = versions.iter().zip(&shared.versions).filter(|(version, _)| version["served"] == true);
    let custom = |(version, resource): (&Value, &Arc<Resource>)| Custom {
        resource: resource.clone(),
        crd: shared.clone(),
        is_terminating: !crd["metadata"]["deletionTimestamp"].is_null(),
        has_rules: has_keyword(&version["schema"], "x-kubernetes-validations"),
        list_kind: crd["status"]["acceptedNames"]["listKind"].str().to_owned(),
        warning: warning(crd, version),
    };
    served.map(custom).collect()
}

/// The version that the store holds, served or not. A CRD with the name of a built-in resource has none.
pub(super) fn stored(crd: &Value) -> Option<Arc<Resource>> {
    let (group, plural) = (&crd["spec"]["group"], &crd["spec"]["names"]["plural"]);
    if api::builtin().iter().any(|own| own.group == *group && own.plural == *plural) {
        return None;
    }
    let version = crd["spec"]["versions"].as_array()?.iter().find(|version| version["storage"] == true)?;
    Some(Arc::new(resource(crd, version)))
}

/// The warning for a deprecated version.
fn warning(crd: &Value, version: &Value) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(text) = version["deprecationWarning"].as_str() {
        return Some(text.to_owned());
    }
    let spec = &crd["spec"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (group, kind, name) = (text(&spec["group"]), text(&spec["names"]["kind"]), text(&version["name"]));
    let others = spec["versions"].items().iter();
    let newer = others
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .filter_map(|other| other["name"].as_str())
        .filter(|other| version_rank(other) < version_rank(&name))
        .min_by_key(|other| version_rank(other));
    let instead = newer.map(|newer| format!("; use {group}/{newer} {kind}")).unwrap_or_default();
    Some(format!("{group}/{name} {kind} is deprecated{instead}"))
}

fn resource(crd: &Value, version: &Value) -> Resource {
    let (spec, names) = (&crd["spec"], &crd["status"]["acceptedNames"]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |value: &Value| value.items().iter().map(text).collect::<Vec<_>>();
    let (group, name, kind) = (text(&spec["group"]), text(&version["name"]), text(&names["kind"]));
    let part = |part: &str, takes: (String, String, String)| Subresource {
        name: part.to_owned(),
        takes,
        verbs: ["get", "patch", "update"].map(str::to_owned).into(),
    };
    let mut subresources = Vec::new();
    if version["subresources"]["status"].is_object() {
        subresources.push(part("status", (group.clone(), name.clone(), kind.clone())));
    }
    if version["subresources"]["scale"].is_object() {
        subresources.push(part("scale", ("autoscaling".to_owned(), "v1".to_owned(), "Scale".to_owned())));
    }
    let mut columns: Vec<_> =
        version["additionalPrinterColumns"].items().iter().filter_map(Column::custom).collect();
    if columns.is_empty() {
        columns.extend(Column::aged());
    }
    columns.insert(0, Column::named());
    let mut schema = Schema::custom(&version["schema"]["openAPIV3Schema"]);
    schema.status_apart = version["subresources"]["status"].is_object();
    schema.scale = version["subresources"]["scale"].is_object().then(|| scale(version));
    if crd["metadata"]["generation"] != 1 || may_lack_defaults(spec, version) {
        schema.revision = crd["metadata"]["resourceVersion"].str().parse().unwrap_or_default();
    }
    Resource {
        group,
        version: name,
        kind,
        plural: text(&names["plural"]),
        singular: text(&names["singular"]),
        short_names: list(&names["shortNames"]),
        categories: list(&names["categories"]),
        namespaced: spec["scope"] == "Namespaced",
        verbs: VERBS.iter().map(|&verb| verb.to_owned()).collect(),
        subresources,
        schema: Arc::new(schema),
        columns: columns.into(),
        selectable_fields: list_paths(&version["selectableFields"]),
        strategy: &CUSTOM,
    }
}

/// Whether a write through another version can store an object without this version's defaults.
fn may_lack_defaults(spec: &Value, version: &Value) -> bool {
    let differs = |other: &Value| {
        other["served"] == true
            && other["storage"] != true
            && (spec["conversion"]["strategy"] == "Webhook" || other["schema"] != version["schema"])
    };
    version["storage"] == true
        && spec["versions"].items().iter().any(differs)
        && has_keyword(&version["schema"], "default")
}

fn has_keyword(schema: &Value, keyword: &str) -> bool {
    schema.members().any(|(name, inner)| name == keyword || has_keyword(inner, keyword))
}

fn list_paths(fields: &Value) -> Arc<[String]> {
    let paths = fields.items().iter().filter_map(|field| field["jsonPath"].as_str());
    paths.map(|path| path.trim_start_matches('.').to_owned()).collect()
}

fn scale(version: &Value) -> ScalePaths {
    let scale = &version["subresources"]["scale"];
    let pointer = |field: &str| scale[field].str().replace('.', "/");
    ScalePaths {
        spec: pointer("specReplicasPath"),
        status: pointer("statusReplicasPath"),
        selector: pointer("labelSelectorPath"),
    }
}
