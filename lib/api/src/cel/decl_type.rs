//! Derives CEL types and their maximum sizes from an `openAPIV3Schema` (upstream's `SchemaDeclType`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value as Json;
use sha2::{Digest, Sha256};

use super::escape;
use super::types::{Object, Type};
use crate::json::JsonExt;

/// The maximum size of a request body, and so of any value.
pub(super) const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;

/// A schema node's CEL type with its size bounds (upstream's `DeclType`).
#[derive(Clone, Debug)]
pub struct Declared {
    /// The CEL type.
    pub of: Type,
    /// The maximum number of items, entries or bytes of a value.
    pub(super) max_size: u64,
    /// The minimum size of a value in JSON, in bytes.
    pub(super) min_json_bytes: u64,
    fields: BTreeMap<String, Declared>,
    item: Option<Box<Declared>>,
    /// The maximum length of a map's keys; zero for a CRD's maps, as upstream assumes.
    max_key_size: u64,
    /// Whether `map.name` has the size of `item`. Upstream knows that only for device attributes.
    sizes_selections: bool,
}

impl Declared {
    /// Declares a schema; `None` if it has no CEL type. The root of a resource always has `apiVersion`, `kind`,
    /// `metadata.name` and `metadata.generateName`.
    pub fn new(schema: &Json, is_resource: bool) -> Option<Self> {
        Self::from_schema(schema, is_resource, "self")
    }

    /// The `device` variable of DRA selectors, with the maximum sizes of the `resource.k8s.io` API.
    pub(super) fn device() -> Self {
        const MAX_DOMAIN_LENGTH: u64 = 63;
        const MAX_ID_LENGTH: u64 = 32;
        const MAX_VALUE_LENGTH: u64 = 64;
        const MAX_ENTRIES: u64 = 32;
        let map = |max_key_size, item: Self| Self {
            of: Type::map(item.of.clone()),
            sizes_selections: item.of == Type::Dyn,
            item: Some(item.into()),
            max_key_size,
            ..Self::simple("", MAX_ENTRIES, 2)
        };
        let by_domain = |value| map(MAX_DOMAIN_LENGTH, map(MAX_ID_LENGTH, value));
        let fields = [
            ("driver", Self::simple("string", MAX_DOMAIN_LENGTH, 2)),
            ("attributes", by_domain(Self { of: Type::Dyn, ..Self::simple("", MAX_VALUE_LENGTH, 1) })),
            ("capacity", by_domain(Self::simple("kubernetes.Quantity", 0, 1))),
            ("allowMultipleAllocations", Self::simple("bool", 1, 4)),
        ];
        Self::from_fields(
            "kubernetes.DRADevice".to_owned(),
            fields.map(|(name, field)| (name.to_owned(), field)).into(),
            2,
        )
    }

    fn simple(of: &'static str, max_size: u64, min_json_bytes: u64) -> Self {
        Self {
            of: Type::Simple(of),
            max_size,
            min_json_bytes,
            fields: BTreeMap::new(),
            item: None,
            max_key_size: 0,
            sizes_selections: false,
        }
    }

    fn from_schema(schema: &Json, is_resource: bool, name: &str) -> Option<Self> {
        let limit =
            |field: &str| schema[field].as_i64().map(|limit| u64::try_from(limit).unwrap_or_default());
        if schema["x-kubernetes-int-or-string"] == true {
            let max_size =
                limit("maxLength").map_or(MAX_REQUEST_BYTES - 2, |max_size| max_size.saturating_mul(4));
            return Some(Self { of: Type::Dyn, ..Self::simple("", max_size, 1) });
        }
        let is_embedded = |schema: &Json| schema["x-kubernetes-embedded-resource"] == true;
        match schema["type"].as_str()? {
            "boolean" => Some(Self::simple("bool", 0, 4)),
            "integer" => Some(Self::simple("int", 0, 1)),
            "number" => Some(Self::simple("double", 0, 1)),
            "string" => Some(Self::string(schema, limit("maxLength"))),
            "array" => {
                let items = &schema["items"];
                let item = Self::from_schema(items, is_embedded(items), &child_type_name(name, "@idx"))?;
                let max_size =
                    limit("maxItems").unwrap_or((MAX_REQUEST_BYTES - 2) / (item.min_json_bytes + 1));
                Some(Self {
                    of: Type::list(item.of.clone()),
                    item: Some(item.into()),
                    ..Self::simple("", max_size, 2)
                })
            }
            "object" if schema["additionalProperties"].is_object() && !is_resource => {
                let values = &schema["additionalProperties"];
                let item = Self::from_schema(values, is_embedded(values), &child_type_name(name, "@elem"))?;
                let max_size =
                    limit("maxProperties").unwrap_or((MAX_REQUEST_BYTES - 2) / (item.min_json_bytes + 6));
                Some(Self {
                    of: Type::map(item.of.clone()),
                    item: Some(item.into()),
                    ..Self::simple("", max_size, 2)
                })
            }
            "object" => Some(Self::object(schema, is_resource, name)),
            _ => None,
        }
    }

    fn string(schema: &Json, max_length: Option<u64>) -> Self {
        match schema["format"].as_str() {
            Some("byte") => Self::simple("bytes", max_length.unwrap_or(MAX_REQUEST_BYTES - 2), 2),
            Some("duration") => Self::simple("duration", 32, 3),
            Some("date") => Self::simple("timestamp", 12, 12),
            Some("date-time") => Self::simple("timestamp", 32, 21),
            _ => {
                let choices = schema["enum"].as_array().filter(|choices| !choices.is_empty());
                let longest_choice = choices
                    .map(|all| all.iter().filter_map(Json::as_str).map(str::len).max().unwrap_or_default());
                let max_size = max_length
                    .map(|max_size| max_size.saturating_mul(4))
                    .or(longest_choice.map(|max_size| max_size as u64));
                Self::simple("string", max_size.unwrap_or(MAX_REQUEST_BYTES - 2), 2)
            }
        }
    }

    fn object(schema: &Json, is_resource: bool, name: &str) -> Self {
        let (mut fields, mut min_json_bytes) = (BTreeMap::new(), 2);
        let required: BTreeSet<_> = schema["required"].items().iter().filter_map(Json::as_str).collect();
        for (field, inner) in schema["properties"].as_object().into_iter().flatten() {
            let Some(escaped) = escape::escape(field) else { continue };
            let is_embedded = inner["x-kubernetes-embedded-resource"] == true;
            let Some(declared) = Self::from_schema(inner, is_embedded, &child_type_name(name, &escaped))
            else {
                continue;
            };
            if required.contains(field.as_str()) && inner.get("default").is_none() {
                min_json_bytes += field.len() as u64 + declared.min_json_bytes + 4;
            }
            fields.insert(escaped.into_owned(), declared);
        }
        // A schema that declares all four keeps their bounds, and the other fields of its metadata.
        let declares =
            |path| schema.pointer(&format!("/properties/{path}/type")).is_some_and(|of| of == "string");
        let common = ["apiVersion", "kind", "metadata/properties/name", "metadata/properties/generateName"];
        if is_resource && !common.into_iter().all(declares) {
            let text = || Self::simple("string", MAX_REQUEST_BYTES - 2, 2);
            fields.insert("apiVersion".to_owned(), text());
            fields.insert("kind".to_owned(), text());
            let name_of = |(field, max): (&str, u64)| {
                let declared = schema["properties"]["metadata"]["properties"][field]["maxLength"].as_u64();
                let capped = || Self::string(&Json::Null, Some(declared.unwrap_or(max).min(max)));
                (field.to_owned(), if release::Release::V1_37.is_reached() { capped() } else { text() })
            };
            let names = [("name", 253), ("generateName", 252)].map(name_of);
            fields.insert(
                "metadata".to_owned(),
                Self::from_fields(format!("{name}.metadata"), names.into(), 2),
            );
        }
        Self::from_fields(name.to_owned(), fields, min_json_bytes)
    }

    fn from_fields(name: String, fields: BTreeMap<String, Self>, min_json_bytes: u64) -> Self {
        let types = fields.iter().map(|(name, field)| (name.clone(), field.of.clone())).collect();
        let of = Type::Object(Arc::new(Object { name, fields: Some(types) }));
        Self { of, fields, ..Self::simple("", 0, min_json_bytes) }
    }

    /// The maximum size of the value at a cel-go path, whose steps are field names, `@items`, `@keys` or `@values`.
    pub(super) fn size_at(&self, path: &[&str]) -> Option<u64> {
        let [first, rest @ ..] = path else { return Some(self.max_size) };
        match *first {
            "@items" | "@values" => self.item.as_ref()?.size_at(rest),
            "@keys" => self.item.is_some().then_some(self.max_key_size),
            _ if self.sizes_selections => self.item.as_ref()?.size_at(rest),
            name => self.fields.get(name)?.size_at(rest),
        }
    }

    /// Looks up a field by its unescaped name.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.fields.get(escape::escape(name)?.as_ref())
    }

    /// The declaration of a list's items or a map's values.
    pub fn item(&self) -> Option<&Self> {
        self.item.as_deref()
    }

    /// The maximum number of such values that fit in one request.
    pub(crate) fn cardinality(&self) -> u64 {
        MAX_REQUEST_BYTES / (self.min_json_bytes + 1)
    }
}

/// The name of the type of a field. Every type below repeats it, so a long one is replaced by its hash.
fn child_type_name(parent: &str, field: &str) -> String {
    const MAX_NAME_BYTES: usize = 512;
    let name = format!("{parent}.{field}");
    if name.len() <= MAX_NAME_BYTES {
        return name;
    }
    let digest: String = Sha256::digest(&name).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("self.@{digest}")
}
