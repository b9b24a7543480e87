//! The shape of a kind: fields, types, and how its lists and maps merge.
//!
//! `types.txt` holds the built-in types, one field a line:
//! `name[!] [*]type [atomic|granular|set|map=KEY[:DEFAULT],..] [merge[=KEY]] [retain] [replace]
//! [in=EMBEDDED] [go=NAME] [since=RELEASE] [until=RELEASE] [@NUMBER]`. `!` marks a field that upstream always writes, `*` one that it writes even
//! when zero; `merge`, `retain` (retainKeys) and `replace` serve strategic merge patches; `go` is its name in
//! Go where that does not follow from the one in JSON, `@` the protobuf field number where it is not the next.
//! `since` and `until` name the first and the last release that has the field. A type is parsed when it is first needed.
//! `NAME = TYPE[: VALUE | ..]` names another type, and the texts that it may hold.

mod custom;
pub(crate) mod layout;
pub(crate) mod rules;
mod table;

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;

use layout::Layout;
use rules::Rules;
#[cfg(test)]
pub(crate) use table::named_in;
pub use table::{builtin, named};
pub(crate) use table::{builtin_in, package};

/// The type tree of a kind. Built-in kinds get theirs from a table, custom kinds from their
/// CustomResourceDefinition.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The type of the object itself.
    pub root: Type,
    /// A custom resource's `openAPIV3Schema`; `None` for built-in kinds.
    pub source: Option<Arc<Value>>,
    /// The revision of the CRD that has this schema, if stored objects may need pruning or defaulting to fit it.
    /// Otherwise zero.
    pub revision: i64,
    /// The compiled CEL validation rules of a custom resource.
    pub(crate) rules: Rules,
    /// Whether `status` is written through a subresource alone.
    pub status_apart: bool,
    /// The paths of a custom resource's `scale` subresource.
    pub scale: Option<ScalePaths>,
}

/// Fields that `scale` shows, as JSON pointers; the selector may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScalePaths {
    /// The desired replicas.
    pub spec: String,
    /// The observed replicas.
    pub status: String,
    /// The label selector of the counted pods.
    pub selector: String,
}

impl ScalePaths {
    /// The paths that all built-in kinds use.
    fn built_in() -> Self {
        let [spec, status] = ["/spec/replicas", "/status/replicas"].map(str::to_owned);
        Self { spec, status, selector: String::new() }
    }
}

/// The type of a field, an item or a map's value.
#[derive(Clone, Debug)]
pub struct Type {
    /// The shape of the values.
    pub shape: Shape,
    /// Whether a list or map has one owner and is replaced as a whole.
    pub atomic: bool,
    /// The Go type as written in upstream's source, for its messages: `[]ContainerPort`.
    pub(crate) spelling: &'static str,
    /// The enum values, separated by ` | `; empty if any string is allowed.
    pub(crate) values: &'static str,
}

/// The shape of a type's values.
#[derive(Clone, Debug)]
pub enum Shape {
    /// A string.
    String,
    /// A boolean.
    Bool,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A floating-point number.
    Float,
    /// Bytes as base64.
    Bytes,
    /// A quantity, as `100m`.
    Quantity,
    /// An integer or a string, as `25%`.
    IntOrString,
    /// RFC 3339, whole seconds.
    Time,
    /// RFC 3339 with microseconds.
    MicroTime,
    /// Any JSON; maps in it merge field by field.
    Raw,
    /// Any JSON, with one owner; also the scalars of custom kinds, which validation checks.
    Json,
    /// A JSON schema, or a list or boolean in its place (`JSONSchemaPropsOrArray` and the like).
    SchemaOr(Box<Type>),
    /// An object with declared fields.
    Struct(StructRef),
    /// An array.
    List(Box<List>),
    /// An object with arbitrary keys, and the type of its values.
    Map(Box<Type>),
}

/// A list's items and how two versions of it merge.
#[derive(Clone, Debug)]
pub struct List {
    /// The type of the items.
    pub item: Type,
    /// The `x-kubernetes-list-map-keys`; empty for sets and atomic lists.
    pub keys: Box<[Key]>,
    /// Whether a strategic merge patch merges the list instead of replacing it.
    pub merge: bool,
    /// The `patchMergeKey`, by which a strategic merge patch identifies items.
    pub merge_key: Option<&'static str>,
    /// Whether upstream declares a list type; if not, the list is atomic.
    pub(crate) declared: bool,
}

/// A key field of an associative list.
#[derive(Clone, Debug)]
pub struct Key {
    /// The field's name.
    pub name: Cow<'static, str>,
    /// The value that an item without the field is keyed by.
    pub default: Option<Value>,
}

/// A reference to a struct; types may contain themselves.
#[derive(Clone, Debug)]
pub enum StructRef {
    /// A built-in type, parsed on first use.
    BuiltIn(&'static table::Entry),
    /// A type from a CRD.
    Custom(Arc<Struct>),
}

/// An object type with declared fields.
#[derive(Debug)]
pub struct Struct {
    /// The fields, sorted by name.
    pub fields: Box<[Field]>,
    /// Whether unknown fields are preserved.
    pub open: bool,
    /// Whether an apply may name unknown fields. They are pruned afterwards, unless the struct is `open`.
    pub(crate) applies_unknown: bool,
    /// Whether it is a built-in type, with Go's rules about types and empty fields.
    pub typed: bool,
    pub(crate) name: &'static str,
    pub(crate) package: &'static str,
    /// The length of each field's name in a built-in type. A search reads these from one cache line.
    name_lengths: Box<[u8]>,
    /// The indexes of the fields without `omitempty`, which only built-in types have.
    always: Box<[usize]>,
}

/// A field of a struct.
#[derive(Debug)]
pub struct Field {
    /// The name in JSON.
    pub name: Cow<'static, str>,
    /// The field's type.
    pub kind: Type,
    /// Whether the Go field lacks `omitempty`, so that upstream writes its zero value when it is absent.
    pub always: bool,
    /// Whether the Go field is a pointer, so that a zero value differs from an absent one.
    pub optional: bool,
    /// Whether a strategic merge patch may use `$retainKeys` in it.
    pub retain_keys: bool,
    /// Whether a strategic merge patch replaces it as a whole.
    pub replaced: bool,
    /// Whether its parts are owned separately even if its type is atomic.
    pub(crate) granular: bool,
    /// The embedded Go struct that it comes from, as messages name it.
    pub(crate) embedded: &'static str,
    /// The protobuf field numbers of the embedding messages, then the field's own; padded with zeros.
    pub(crate) tag_path: [u8; 3],
    /// The field's position in the Go struct.
    pub(crate) order: usize,
    /// The Go field name, if it does not follow from the name in JSON.
    pub(crate) go_name: &'static str,
}

impl Schema {
    /// Builds the schema of a CRD version from its `openAPIV3Schema`.
    pub fn custom(schema: &Value) -> Self {
        custom::build_schema(schema)
    }

    /// The paths of the `scale` subresource.
    pub fn scale_paths(&self) -> ScalePaths {
        self.scale.clone().unwrap_or_else(ScalePaths::built_in)
    }
}

impl StructRef {
    /// Resolves the reference.
    pub fn get(&self) -> &Struct {
        match self {
            Self::BuiltIn(entry) => entry.fields(),
            Self::Custom(fields) => fields,
        }
    }

    /// The struct's protobuf layout.
    pub(crate) fn layout(&self) -> &'static Layout {
        match self {
            Self::BuiltIn(entry) => entry.layout(),
            Self::Custom(_) => &layout::UNNUMBERED,
        }
    }

    /// Whether the struct is declared atomic.
    pub(crate) fn is_atomic(&self) -> bool {
        matches!(self, Self::BuiltIn(entry) if entry.is_atomic())
    }
}

impl Struct {
    /// Looks up a field and its index by name.
    pub fn find(&self, name: &str) -> Option<(usize, &Field)> {
        let at = match self.typed {
            // Of at most 64 names, nearly all differ in length, which is cheaper to see than their order.
            true => (self.name_lengths.iter().zip(&self.fields))
                .position(|(length, field)| usize::from(*length) == name.len() && field.name == name)?,
            false => self.fields.binary_search_by(|field| field.name.as_ref().cmp(name)).ok()?,
        };
        Some((at, &self.fields[at]))
    }

    /// Looks up a field by name.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.find(name).map(|(_, field)| field)
    }

    /// The fields without `omitempty`, and their indexes.
    pub(crate) fn always(&self) -> impl Iterator<Item = (usize, &Field)> {
        self.always.iter().map(|&at| (at, &self.fields[at]))
    }
}

impl Type {
    pub(crate) const JSON: Self = Self { shape: Shape::Json, atomic: true, spelling: "", values: "" };
    pub(crate) const STRING: Self =
        Self { shape: Shape::String, atomic: false, spelling: "string", values: "" };
    pub(crate) const RAW: Self = Self { shape: Shape::Raw, atomic: false, spelling: "", values: "" };

    /// The type of a field, of a map's value or of any field of free-form JSON.
    pub fn member(&self, name: &str) -> Option<&Self> {
        match &self.shape {
            Shape::Struct(fields) => {
                let fields = fields.get();
                fields.field(name).map(|field| &field.kind).or(fields.open.then_some(&Self::RAW))
            }
            Shape::Map(value) => Some(value),
            Shape::Raw => Some(&Self::RAW),
            Shape::Json => Some(&Self::JSON),
            Shape::SchemaOr(schema) => schema.member(name),
            _ => None,
        }
    }

    /// The zero value of a field without `omitempty`; `None` for other fields.
    pub(crate) fn always(&self, name: &str) -> Option<Value> {
        let Shape::Struct(fields) = &self.shape else { return None };
        let field = fields.get().field(name).filter(|field| field.always && !field.optional);
        field.map(Field::zero)
    }

    /// Whether `name` is a declared struct field rather than a map key.
    pub(crate) fn has_field(&self, name: &str) -> bool {
        matches!(&self.shape, Shape::Struct(fields) if fields.get().field(name).is_some())
    }

    /// Whether the type comes from a CRD, whose values are validated only after decoding.
    pub(crate) fn is_custom(&self) -> bool {
        self.spelling.is_empty()
    }

    /// Whether protobuf has it as a repeated field. A named list of strings, such as `Verbs`, is a message instead.
    pub(crate) fn is_repeated(&self) -> bool {
        let Shape::List(list) = &self.shape else { return false };
        !matches!(list.item.shape, Shape::String) || self.spelling.starts_with("[]")
    }

    /// The Go zero value, as JSON.
    pub(crate) fn zero(&self) -> Value {
        match &self.shape {
            Shape::String => Value::from(""),
            Shape::Bool => Value::from(false),
            Shape::Int32 | Shape::Int64 | Shape::Float | Shape::IntOrString => Value::from(0),
            Shape::Quantity => Value::from("0"),
            Shape::Struct(fields) => fields.get().zero(),
            _ => Value::Null,
        }
    }
}

impl Struct {
    fn zero(&self) -> Value {
        self.always().map(|(_, field)| (field.name.to_string(), field.zero())).collect()
    }
}

impl Field {
    /// The value that upstream writes for the field when it is absent.
    pub(crate) fn zero(&self) -> Value {
        if self.optional { Value::Null } else { self.kind.zero() }
    }
}
