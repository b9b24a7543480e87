//! Renders operations as OpenAPI v2 or v3 path items.

use serde_json::{Map, Value, json};

use super::SpecVersion;
use super::components::Components;
use super::operations::{Body, Operation, capitalize, group_name};
use super::parameters::{PRETTY, Parameter};
use crate::Resource;

pub(super) const MEDIA: [&str; 3] =
    ["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const STREAMS: [&str; 2] =
    ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];
const PATCHES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
/// The patch types of custom resources, by which clients choose how to patch them.
const CUSTOM_PATCHES: [&str; 3] =
    ["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"];

fn tag(resource: &Resource) -> String {
    format!("{}_{}", group_name(&resource.group), resource.version)
}

/// The path that lists a group version's resources.
pub(super) fn discovery(resource: &Resource, components: &mut Components) -> Value {
    let group = capitalize(&group_name(&resource.group)) + &capitalize(&resource.version);
    let response = components.meta("APIResourceList");
    let (id, description) = (format!("get{group}APIResources"), "get available resources");
    read_only_path(&id, &tag(resource), description, &response, &MEDIA, components.spec_version())
}

/// Renders a path item with a single GET operation and no parameters.
pub(super) fn read_only_path(
    id: &str,
    tag: &str,
    description: &str,
    response: &Value,
    media: &[&str],
    spec_version: SpecVersion,
) -> Value {
    let mut operation = json!({"description": description, "operationId": id, "tags": [tag]});
    operation["responses"] = responses(response, &["200"], media, spec_version);
    if spec_version == SpecVersion::V2 {
        (operation["consumes"], operation["produces"], operation["schemes"]) =
            (json!(media), json!(media), json!(["https"]));
    }
    json!({"get": operation})
}

/// Renders a path item. Parameters that all its operations share are listed once, on the item.
pub(super) fn render(
    path: &str,
    operations: Vec<Operation>,
    resource: &Resource,
    components: &mut Components,
) -> Value {
    let spec_version = components.spec_version();
    let first = operations[0].parameters.clone();
    let is_shared =
        |parameter: &Parameter| operations.iter().all(|other| other.parameters.contains(parameter));
    let mut shared: Vec<_> = first.into_iter().filter(is_shared).collect();
    let connects = operations[0].action == "connect";
    let mut item = Map::new();
    for mut operation in operations {
        operation.parameters.retain(|parameter| !shared.contains(parameter));
        item.insert(operation.method.to_owned(), operation.render(resource, components));
    }
    if !connects {
        shared.push(PRETTY);
    }
    let parameters = path_parameters(path, spec_version)
        .chain(shared.iter().map(|parameter| query(parameter, spec_version)));
    item.insert("parameters".to_owned(), parameters.collect());
    item.into()
}

/// The parameters that the path itself names.
fn path_parameters(path: &str, spec_version: SpecVersion) -> impl Iterator<Item = Value> {
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    names.map(move |name| {
        let mut parameter = json!({"name": name, "in": "path", "required": true});
        type_parameter(&mut parameter, "string", spec_version);
        parameter
    })
}

fn type_parameter(parameter: &mut Value, kind: &str, spec_version: SpecVersion) {
    match spec_version {
        SpecVersion::V2 => (parameter["type"], parameter["uniqueItems"]) = (kind.into(), true.into()),
        SpecVersion::V3 => parameter["schema"] = json!({"type": kind, "uniqueItems": true}),
    }
}

fn query((name, kind, description): &Parameter, spec_version: SpecVersion) -> Value {
    let mut parameter = json!({"name": name, "in": "query", "description": description});
    type_parameter(&mut parameter, kind, spec_version);
    parameter
}

fn responses(response: &Value, codes: &[&str], media: &[&str], spec_version: SpecVersion) -> Value {
    let mut responses = json!({"401": {"description": "Unauthorized"}});
    for code in codes {
        let description = match *code {
            "201" => "Created",
            "202" => "Accepted",
            _ => "OK",
        };
        responses[code] = match spec_version {
            SpecVersion::V2 => json!({"description": description, "schema": response}),
            SpecVersion::V3 => {
                let content: Map<_, _> =
                    media.iter().map(|media| ((*media).to_owned(), json!({"schema": response}))).collect();
                json!({"description": description, "content": content})
            }
        };
    }
    responses
}

impl Operation {
    /// The media types of the response.
    fn response_media_types(&self, resource: &Resource) -> Vec<&'static str> {
        let streams = if matches!(self.action, "list" | "watch" | "watchlist") { &STREAMS[..] } else { &[] };
        let media = MEDIA.iter().chain(streams).copied();
        match (self.action, &self.response) {
            ("connect", _) => vec!["*/*"],
            (_, Body::Text) => media.chain(["text/plain"]).collect(),
            _ if resource.schema.source.is_some() => MEDIA[..2].to_vec(),
            _ => media.collect(),
        }
    }

    fn render(self, resource: &Resource, components: &mut Components) -> Value {
        let spec_version = components.spec_version();
        let (group, version, kind) = &self.kind;
        let mut operation = json!({
            "description": self.description,
            "operationId": self.id,
            "tags": [tag(resource)],
            "x-kubernetes-action": self.action,
            "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
        });
        let codes: &[&str] = match self.action {
            "post" => &["200", "201", "202"],
            "put" | "patch" => &["200", "201"],
            "delete" => &["200", "202"],
            _ => &["200"],
        };
        let response = schema_of(&self.response, resource, components);
        let produces = self.response_media_types(resource);
        operation["responses"] = responses(&response, codes, &produces, spec_version);
        let mut parameters: Vec<_> =
            self.parameters.iter().map(|parameter| query(parameter, spec_version)).collect();
        let media: &[&str] = match self.action {
            "patch" if resource.schema.source.is_some() => &CUSTOM_PATCHES,
            "patch" => &PATCHES,
            _ => &["*/*"],
        };
        if self.request != Body::None {
            let schema = schema_of(&self.request, resource, components);
            let required = self.request != Body::Meta("DeleteOptions");
            match spec_version {
                SpecVersion::V2 => parameters
                    .push(json!({"name": "body", "in": "body", "required": required, "schema": schema})),
                SpecVersion::V3 => {
                    let content: Map<_, _> =
                        media.iter().map(|media| ((*media).to_owned(), json!({"schema": schema}))).collect();
                    operation["requestBody"] = json!({"content": content, "required": required});
                }
            }
        }
        if spec_version == SpecVersion::V2 {
            operation["consumes"] = json!(media);
            operation["produces"] = json!(produces);
            operation["schemes"] = json!(["https"]);
        }
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        operation
    }
}

fn schema_of(body: &Body, resource: &Resource, components: &mut Components) -> Value {
    match body {
        Body::None => Value::Null,
        Body::Text => json!({"type": "string"}),
        Body::Meta(name) => components.meta(name),
        Body::List => components.list(resource),
        Body::Object(kind) => components.object(resource, kind),
    }
}
