//! The schemas of an OpenAPI document: built-in ones from `types.txt`, custom ones from their CRDs.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::SpecVersion;
use crate::Resource;
use crate::descriptions;
use crate::json::JsonExt;
use crate::schema::{self, Field, Shape, Struct, StructRef, Type};

/// Collects types as operations and other types refer to them.
pub(super) struct Components {
    spec_version: SpecVersion,
    schemas: Map<String, Value>,
    pending: Vec<(String, StructRef)>,
    seen: BTreeSet<String>,
}

impl Components {
    pub(super) fn new(spec_version: SpecVersion) -> Self {
        Self { spec_version, schemas: Map::new(), pending: Vec::new(), seen: BTreeSet::new() }
    }

    pub(super) fn spec_version(&self) -> SpecVersion {
        self.spec_version
    }

    /// A reference to a type of `meta/v1`.
    pub(super) fn meta(&mut self, name: &str) -> Value {
        if name == "Patch" {
            return self.define("io.k8s.apimachinery.pkg.apis.meta.v1.Patch", json!({"type": "object"}));
        }
        schema::named("meta.v1", name).map_or(Value::Null, |schema| self.reference(&schema.root))
    }

    /// A reference to `version.Info`.
    pub(super) fn version(&mut self) -> Value {
        let name = "io.k8s.apimachinery.pkg.version.Info";
        let mut info = descriptions::schema(name);
        info["type"] = "object".into();
        for (_, field) in info["properties"].as_object_mut().into_iter().flatten() {
            field["type"] = "string".into();
        }
        self.define(name, info)
    }

    /// A reference to the schema of a resource's objects, or of a subresource's kind.
    pub(super) fn object(
        &mut self,
        resource: &Resource,
        (group, version, kind): &(String, String, String),
    ) -> Value {
        let gvk = json!([{"group": group, "version": version, "kind": kind}]);
        let is_own = *kind == resource.kind && *group == resource.group;
        if let (true, Some(source)) = (is_own, &resource.schema.source) {
            let name = custom_name(resource);
            if self.seen.contains(&name) {
                return self.refer(&name);
            }
            let mut schema = source.as_ref().clone();
            if self.spec_version == SpecVersion::V2 && schema["x-kubernetes-preserve-unknown-fields"] == true
            {
                // kubectl would treat the listed properties as the only allowed ones.
                schema = json!({"type": "object"});
            } else {
                self.add_object_meta(&mut schema);
            }
            schema["x-kubernetes-group-version-kind"] = gvk;
            let selectable = resource.selectable_fields.iter().map(|path| json!({"fieldPath": path}));
            if !resource.selectable_fields.is_empty() {
                schema["x-kubernetes-selectable-fields"] = selectable.collect();
            }
            return self.define(&name, schema);
        }
        let Some(schema) = schema::builtin(group, version, kind) else { return Value::Null };
        let reference = self.reference(&schema.root);
        self.drain();
        let name = model_name(&schema::package(group, version), kind);
        if let Some(schema) = self.schemas.get_mut(&name) {
            schema["x-kubernetes-group-version-kind"] = gvk;
        }
        reference
    }

    /// A reference to the list of a resource's objects.
    pub(super) fn list(&mut self, resource: &Resource) -> Value {
        let gvk = (resource.group.clone(), resource.version.clone(), resource.kind.clone());
        let item = self.object(resource, &gvk);
        let metadata = self.meta("ListMeta");
        let kind = format!("{}List", resource.kind);
        let name = match resource.schema.source {
            Some(_) => custom_name(resource) + "List",
            None => model_name(&schema::package(&resource.group, &resource.version), &kind),
        };
        let metadata = self.property(metadata, "Standard list metadata.");
        let list = json!({
            "description": format!("{kind} is a list of {}", resource.kind),
            "type": "object",
            "required": ["items"],
            "properties": {
                "apiVersion": self.type_meta("apiVersion"), "kind": self.type_meta("kind"), "metadata": metadata,
                "items": {"type": "array", "items": item, "description": "The objects."},
            },
            "x-kubernetes-group-version-kind": [{"group": resource.group, "version": resource.version, "kind": kind}],
        });
        self.define(&name, list)
    }

    pub(super) fn finish(mut self) -> Map<String, Value> {
        self.drain();
        self.schemas
    }

    fn drain(&mut self) {
        while let Some((name, fields)) = self.pending.pop() {
            let schema = self.describe(&name, &fields);
            self.schemas.insert(name, schema);
        }
    }

    fn refer(&self, name: &str) -> Value {
        let root = if self.spec_version == SpecVersion::V2 { "definitions" } else { "components/schemas" };
        json!({"$ref": format!("#/{root}/{name}")})
    }

    /// Registers a schema under `name`, once, and returns a reference to it.
    fn define(&mut self, name: &str, schema: Value) -> Value {
        if self.seen.insert(name.to_owned()) {
            self.schemas.insert(name.to_owned(), schema);
        }
        self.refer(name)
    }

    /// A schema for a value of this type: a reference for named types.
    fn reference(&mut self, kind: &Type) -> Value {
        let v3 = self.spec_version == SpecVersion::V3;
        let machinery = |name: &str| format!("io.k8s.apimachinery.pkg.{name}");
        let name = kind.spelling.rsplit('.').next().unwrap_or_default();
        let time = json!({"type": "string", "format": "date-time"});
        let extensions = |name: &str| model_name("apiextensions.v1", name);
        match &kind.shape {
            Shape::String if kind.values.is_empty() => json!({"type": "string"}),
            Shape::String => json!({"type": "string", "enum": kind.values.split(" | ").collect::<Vec<_>>()}),
            Shape::Bool => json!({"type": "boolean"}),
            Shape::Int32 => json!({"type": "integer", "format": "int32"}),
            Shape::Int64 => json!({"type": "integer", "format": "int64"}),
            Shape::Float => json!({"type": "number", "format": "double"}),
            Shape::Bytes => json!({"type": "string", "format": "byte"}),
            Shape::Quantity if v3 => self.define(
                &machinery("api.resource.Quantity"),
                json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
            ),
            Shape::Quantity => self.define(&machinery("api.resource.Quantity"), json!({"type": "string"})),
            Shape::IntOrString if v3 => self.define(
                &machinery("util.intstr.IntOrString"),
                json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]}),
            ),
            Shape::IntOrString => self.define(
                &machinery("util.intstr.IntOrString"),
                json!({"format": "int-or-string", "type": "string"}),
            ),
            Shape::Time => self.define(&machinery("apis.meta.v1.Time"), time),
            Shape::MicroTime => self.define(&machinery("apis.meta.v1.MicroTime"), time),
            Shape::Raw if name == "FieldsV1" => {
                self.define(&machinery("apis.meta.v1.FieldsV1"), json!({"type": "object"}))
            }
            Shape::Raw => self.define(&machinery("runtime.RawExtension"), json!({"type": "object"})),
            Shape::Json => self.define(&extensions("JSON"), json!({})),
            Shape::SchemaOr(_) => self.define(&extensions(name), json!({})),
            Shape::List(list) => json!({"type": "array", "items": self.reference(&list.item)}),
            Shape::Map(value) => json!({"type": "object", "additionalProperties": self.reference(value)}),
            Shape::Struct(fields) => {
                let definition = fields.get();
                let name = model_name(definition.package, definition.name);
                if self.seen.insert(name.clone()) {
                    self.pending.push((name.clone(), fields.clone()));
                }
                self.refer(&name)
            }
        }
    }

    fn describe(&mut self, name: &str, reference: &StructRef) -> Value {
        let known = descriptions::schema(name);
        let mut properties = Map::new();
        for field in &reference.get().fields {
            let description = known["properties"][field.name.as_ref()]["description"].str();
            let mut schema = self.reference(&field.kind);
            let is_reference = schema.get("$ref").is_some();
            schema = self.property(schema, description);
            if self.spec_version == SpecVersion::V3 && field.always && !field.optional {
                let default = if is_reference { json!({}) } else { field.kind.zero() };
                let scalar = matches!(
                    field.kind.shape,
                    Shape::String | Shape::Bool | Shape::Int32 | Shape::Int64 | Shape::Struct(_)
                );
                if scalar {
                    schema["default"] = default;
                }
            }
            add_merge_rules(&mut schema, field);
            properties.insert(field.name.to_string(), schema);
        }
        let mut schema = json!({"type": "object"});
        if !properties.is_empty() {
            schema["properties"] = properties.into();
        }
        if let Some(description) = known.get("description") {
            schema["description"] = description.clone();
        }
        let required = known["required"].items().iter();
        let required = required.filter(|name| !is_optional(reference.get(), name)).cloned();
        let also = REQUIRED.iter().filter(|(kind, _)| name.ends_with(kind)).map(|(_, field)| (*field).into());
        let required: Vec<Value> = required.chain(also).collect();
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        if reference.is_atomic() {
            schema["x-kubernetes-map-type"] = "atomic".into();
        }
        let versions = match name.rsplit_once("meta.v1.") {
            Some((_, "Status" | "APIGroup" | "APIGroupList" | "APIResourceList" | "APIVersions")) => "v1",
            Some((_, "DeleteOptions")) => DELETE_OPTIONS_VERSIONS,
            _ => return schema,
        };
        let kind = reference.get().name;
        let of = |version: &str| {
            let (group, version) = version.split_once('/').unwrap_or(("", version));
            json!({"group": group, "kind": kind, "version": version})
        };
        schema["x-kubernetes-group-version-kind"] = versions.split_whitespace().map(of).collect();
        schema
    }

    /// Adds a description to a property. OpenAPI v3 allows no siblings of `$ref`, so that is wrapped in `allOf`.
    fn property(&self, mut schema: Value, description: &str) -> Value {
        if self.spec_version == SpecVersion::V3 && schema.get("$ref").is_some() {
            schema = json!({"allOf": [schema]});
        }
        if !description.is_empty() {
            schema["description"] = description.into();
        }
        schema
    }

    /// The `apiVersion` or `kind` property, which is the same in all kinds.
    fn type_meta(&self, name: &str) -> Value {
        let known = descriptions::schema("meta.v1.DeleteOptions");
        json!({"type": "string", "description": known["properties"][name]["description"]})
    }

    /// Adds `apiVersion`, `kind` and `metadata` to a custom resource's schema.
    fn add_object_meta(&mut self, schema: &mut Value) {
        let metadata = self.meta("ObjectMeta");
        let metadata =
            self.property(metadata, &format!("Standard object's metadata. More info: {CONVENTIONS}"));
        if !schema["properties"].is_object() {
            schema["properties"] = json!({});
        }
        for name in ["apiVersion", "kind"] {
            schema["properties"][name] = self.type_meta(name);
        }
        schema["properties"]["metadata"] = metadata;
    }
}

const CONVENTIONS: &str =
    "https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

/// The group versions in which upstream registers `DeleteOptions`.
const DELETE_OPTIONS_VERSIONS: &str = "\
    v1 admissionregistration.k8s.io/v1 admissionregistration.k8s.io/v1alpha1 admissionregistration.k8s.io/v1beta1 \
    apps/v1 apps/v1beta1 apps/v1beta2 authentication.k8s.io/v1 authentication.k8s.io/v1alpha1 \
    authentication.k8s.io/v1beta1 authorization.k8s.io/v1 authorization.k8s.io/v1beta1 autoscaling/v1 autoscaling/v2 \
    batch/v1 batch/v1beta1 certificates.k8s.io/v1 certificates.k8s.io/v1alpha1 certificates.k8s.io/v1beta1 \
    coordination.k8s.io/v1 coordination.k8s.io/v1alpha2 coordination.k8s.io/v1beta1 discovery.k8s.io/v1 \
    discovery.k8s.io/v1beta1 events.k8s.io/v1 events.k8s.io/v1beta1 extensions/v1beta1 \
    flowcontrol.apiserver.k8s.io/v1 flowcontrol.apiserver.k8s.io/v1beta1 flowcontrol.apiserver.k8s.io/v1beta2 \
    flowcontrol.apiserver.k8s.io/v1beta3 internal.apiserver.k8s.io/v1alpha1 networking.k8s.io/v1 \
    networking.k8s.io/v1beta1 node.k8s.io/v1 node.k8s.io/v1alpha1 node.k8s.io/v1beta1 policy/v1 policy/v1beta1 \
    rbac.authorization.k8s.io/v1 rbac.authorization.k8s.io/v1alpha1 rbac.authorization.k8s.io/v1beta1 \
    resource.k8s.io/v1 resource.k8s.io/v1alpha3 resource.k8s.io/v1beta1 resource.k8s.io/v1beta2 \
    scheduling.k8s.io/v1 scheduling.k8s.io/v1alpha2 scheduling.k8s.io/v1beta1 storage.k8s.io/v1 \
    storage.k8s.io/v1alpha1 storage.k8s.io/v1beta1 storagemigration.k8s.io/v1beta1";

/// Fields that upstream requires and `k8s-openapi` does not.
const REQUIRED: [(&str, &str); 4] = [
    ("core.v1.Event", "metadata"),
    ("events.v1.Event", "eventTime"),
    ("meta.v1.WatchEvent", "object"),
    ("meta.v1.WatchEvent", "type"),
];

/// Whether upstream lets clients omit a field that `k8s-openapi` requires: metadata, and names in references.
fn is_optional(fields: &Struct, name: &Value) -> bool {
    let reference = fields.name == "LocalObjectReference";
    let field = name.as_str().and_then(|name| fields.field(name));
    let embedded = field.is_some_and(|field| field.embedded == "LocalObjectReference");
    reference || embedded || (name == "metadata" && fields.field("apiVersion").is_some())
}

fn add_merge_rules(schema: &mut Value, field: &Field) {
    let mut add = |name: &str, value: Value| schema[format!("x-kubernetes-{name}")] = value;
    match &field.kind.shape {
        Shape::List(list) => {
            let strategy = match (list.merge, field.retain_keys) {
                (true, true) => Some("merge,retainKeys"),
                (true, false) => Some("merge"),
                _ => None,
            };
            if let Some(strategy) = strategy {
                add("patch-strategy", strategy.into());
            }
            if let Some(key) = list.merge_key {
                add("patch-merge-key", key.into());
            }
            let keys: Vec<_> = list.keys.iter().map(|key| key.name.as_ref()).collect();
            if !keys.is_empty() {
                add("list-map-keys", keys.clone().into());
            }
            if list.declared {
                let kind = if field.kind.atomic {
                    "atomic"
                } else if keys.is_empty() {
                    "set"
                } else {
                    "map"
                };
                add("list-type", kind.into());
            }
        }
        _ if field.granular => add("map-type", "granular".into()),
        Shape::Map(_) if field.kind.atomic => add("map-type", "atomic".into()),
        Shape::Bytes if field.kind.atomic => add("list-type", "atomic".into()),
        _ if field.replaced => add("patch-strategy", "replace".into()),
        _ if field.retain_keys => add("patch-strategy", "retainKeys".into()),
        _ => {}
    }
}

/// The model name of a built-in type, as `io.k8s.api.core.v1.Pod`.
fn model_name(package: &str, name: &str) -> String {
    let root = match package {
        "meta.v1" => "io.k8s.apimachinery.pkg.apis",
        "apiextensions.v1" => "io.k8s.apiextensions-apiserver.pkg.apis",
        "apiregistration.v1" => "io.k8s.kube-aggregator.pkg.apis",
        _ => "io.k8s.api",
    };
    format!("{root}.{package}.{name}")
}

/// The model name of a custom resource, as `com.example.stable.v1.CronTab`.
fn custom_name(resource: &Resource) -> String {
    let group: Vec<_> = resource.group.rsplit('.').collect();
    format!("{}.{}.{}", group.join("."), resource.version, resource.kind)
}
