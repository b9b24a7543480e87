//! Parses `types.txt`, each type on first use.

use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};

use release::Release;

use super::{Field, Key, Layout, List, Rules, Schema, Shape, Struct, StructRef, Type};
use crate::releases::{PerRelease, is_in};

static TEXT: &str = include_str!("types.txt");

/// A named type of the table, as one release has it.
pub struct Entry {
    release: Release,
    package: &'static str,
    name: &'static str,
    /// The first line after the name, then the fields.
    body: &'static str,
    parsed: OnceLock<Struct>,
    layout: OnceLock<Box<Layout>>,
}

/// The type tree of a built-in kind in the served release.
pub fn builtin(group: &str, version: &str, kind: &str) -> Option<Arc<Schema>> {
    builtin_in(Release::served(), group, version, kind)
}

/// The type tree of a built-in kind in `release`.
pub(crate) fn builtin_in(release: Release, group: &str, version: &str, kind: &str) -> Option<Arc<Schema>> {
    named_in(release, &package(group, version), kind).map(Arc::new)
}

/// The package of a group version, as `apps.v1`.
pub(crate) fn package(group: &str, version: &str) -> String {
    let package = match group {
        "" => "core",
        "internal.apiserver.k8s.io" => "apiserverinternal",
        group => group.split('.').next().unwrap_or_default(),
    };
    format!("{package}.{version}")
}

/// A built-in type of the served release, by package and name: `("meta.v1", "DeleteOptions")`.
pub fn named(package: &str, name: &str) -> Option<Schema> {
    named_in(Release::served(), package, name)
}

pub(crate) fn named_in(release: Release, package: &str, name: &str) -> Option<Schema> {
    let entry = find(release, package, name)?;
    Some(Schema {
        root: entry.as_type(),
        source: None,
        revision: 0,
        rules: Rules::default(),
        status_apart: true,
        scale: None,
    })
}

impl Entry {
    /// The fields of a struct; none if the entry is an alias.
    pub(crate) fn fields(&'static self) -> &'static Struct {
        self.parsed.get_or_init(|| {
            let (mut before, mut tag_path) = ("", [0; 3]);
            let numbered = self.body.lines().skip(1).enumerate().filter_map(|(order, line)| {
                let mut field = Field { order, ..parse_field(self, line) };
                tag_path = parse_tag_path(line, tag_path, field.embedded == before);
                (before, field.tag_path) = (field.embedded, tag_path);
                is_in(self.release, line).then_some(field)
            });
            let mut fields: Vec<_> = numbered.collect();
            fields.sort_by(|a, b| a.name.cmp(&b.name));
            assert!(fields.len() <= 64, "decoding keeps track of a struct's fields in 64 bits");
            let length = |field: &Field| u8::try_from(field.name.len()).expect("built-in names are short");
            Struct {
                name_lengths: fields.iter().map(length).collect(),
                always: (0..fields.len()).filter(|at| fields[*at].always).collect(),
                fields: fields.into(),
                open: false,
                applies_unknown: false,
                typed: true,
                name: self.name,
                package: self.package,
            }
        })
    }

    pub(super) fn layout(&'static self) -> &'static Layout {
        self.layout.get_or_init(|| Box::new(Layout::new(&self.fields().fields)))
    }

    pub(super) fn is_atomic(&self) -> bool {
        self.head().trim() == "atomic"
    }

    fn head(&self) -> &'static str {
        self.body.lines().next().unwrap_or_default()
    }

    fn as_type(&'static self) -> Type {
        let head = self.head();
        match head.split_once("= ") {
            Some((_, text)) => {
                let (text, values) = text.split_once(": ").unwrap_or((text, ""));
                let named = parse_type(self, text);
                let values = if values.is_empty() { named.values } else { values };
                Type { spelling: self.name, values, ..named }
            }
            None => {
                let shape = Shape::Struct(StructRef::BuiltIn(self));
                Type { shape, atomic: self.is_atomic(), spelling: self.name, values: "" }
            }
        }
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.package, self.name)
    }
}

/// Looks up a type by package and name.
fn find(release: Release, package: &str, name: &str) -> Option<&'static Entry> {
    static INDEXES: PerRelease<Vec<Entry>> = PerRelease::new(build_index);
    let index = INDEXES.get(release);
    let at = index.binary_search_by(|entry| (entry.package, entry.name).cmp(&(package, name))).ok()?;
    Some(&index[at])
}

fn build_index(release: Release) -> Vec<Entry> {
    let mut entries = Vec::new();
    for section in TEXT.split("package ").skip(1) {
        let (package, types) = section.split_once('\n').unwrap_or((section, ""));
        let mut rest = types;
        while !rest.is_empty() {
            let end = rest.match_indices('\n').map(|(at, _)| at + 1).find(|&at| !rest[at..].starts_with(' '));
            let (text, others) = rest.split_at(end.unwrap_or(rest.len()));
            let name = &text[..text.find([' ', '\n']).unwrap_or(text.len())];
            let body = &text[name.len()..];
            entries.push(Entry {
                release,
                package,
                name,
                body,
                parsed: OnceLock::new(),
                layout: OnceLock::new(),
            });
            rest = others;
        }
    }
    entries.sort_by_key(|entry| (entry.package, entry.name));
    entries
}

/// Parses a field's line, as ` ports! []ContainerPort map=containerPort,protocol:"TCP" merge=containerPort`.
fn parse_field(holder: &Entry, line: &'static str) -> Field {
    let mut words = line.split_whitespace();
    let name = words.next().unwrap_or_default();
    let text = words.next().unwrap_or_default();
    let mut kind = parse_type(holder, text.trim_start_matches('*'));
    let (mut retain_keys, mut replaced, mut granular, mut embedded) = (false, false, false, "");
    let mut go_name = "";
    for word in words {
        let (word, value) = word.split_once('=').unwrap_or((word, ""));
        match (word, &mut kind.shape) {
            ("atomic" | "set", shape) => {
                kind.atomic = word == "atomic";
                if let Shape::List(list) = shape {
                    list.declared = true;
                }
            }
            ("map", Shape::List(list)) => {
                kind.atomic = false;
                list.declared = true;
                list.keys = value.split(',').map(parse_key).collect();
            }
            ("merge", Shape::List(list)) => {
                list.merge = true;
                list.merge_key = Some(value).filter(|key| !key.is_empty());
            }
            ("granular", _) => (kind.atomic, granular) = (false, true),
            ("retain", _) => retain_keys = true,
            ("replace", _) => replaced = true,
            ("in", _) => embedded = value,
            ("go", _) => go_name = value,
            _ => {}
        }
    }
    let (name, always) = name.strip_suffix('!').map_or((name, false), |name| (name, true));
    let optional = text.starts_with('*');
    Field {
        name: Cow::Borrowed(name),
        kind,
        always,
        optional,
        retain_keys,
        replaced,
        granular,
        embedded,
        tag_path: [0; 3],
        order: 0,
        go_name,
    }
}

/// The protobuf numbers of a field: those after `@`, or else the previous field's plus one.
fn parse_tag_path(line: &str, before: [u8; 3], same_struct: bool) -> [u8; 3] {
    let mut tag_path = before;
    if let Some((_, numbers)) = line.rsplit_once('@') {
        tag_path = [0; 3];
        for (slot, number) in tag_path.iter_mut().zip(numbers.split('.')) {
            *slot = number.parse().expect("field numbers are small");
        }
    } else if line.ends_with("in=TypeMeta") {
        // Kind and version travel in the envelope.
    } else {
        let last = tag_path.iter().rposition(|number| *number > 0).unwrap_or(0);
        assert!(same_struct || last == 0, "a field after embedded ones needs its number: {line}");
        tag_path[last] += 1;
    }
    tag_path
}

fn parse_key(text: &'static str) -> Key {
    let (name, default) = text.split_once(':').map_or((text, None), |(name, default)| (name, Some(default)));
    Key { name: Cow::Borrowed(name), default: default.and_then(|text| serde_json::from_str(text).ok()) }
}

/// Parses a type that `holder` names.
fn parse_type(holder: &Entry, text: &'static str) -> Type {
    let plain = |shape| Type { shape, atomic: false, spelling: text, values: "" };
    if let Some(item) = text.strip_prefix("[]").filter(|item| *item != "byte") {
        let list = List {
            item: parse_type(holder, item),
            keys: Box::default(),
            merge: false,
            merge_key: None,
            declared: false,
        };
        return Type { shape: Shape::List(Box::new(list)), atomic: true, spelling: text, values: "" };
    }
    if let Some((_, value)) = text.strip_prefix("map[").and_then(|text| text.split_once(']')) {
        return plain(Shape::Map(Box::new(parse_type(holder, value))));
    }
    let (home, name) = text.rsplit_once('.').unwrap_or((holder.package, text));
    match name {
        "string" | "UID" | "NodeName" => plain(Shape::String),
        "bool" => plain(Shape::Bool),
        "int32" => plain(Shape::Int32),
        "int64" => plain(Shape::Int64),
        "float64" => plain(Shape::Float),
        "[]byte" => plain(Shape::Bytes),
        "Quantity" => plain(Shape::Quantity),
        "IntOrString" => plain(Shape::IntOrString),
        "Time" => plain(Shape::Time),
        "MicroTime" => plain(Shape::MicroTime),
        "RawExtension" | "FieldsV1" => Type { atomic: true, ..plain(Shape::Raw) },
        "JSON" => Type { atomic: true, ..plain(Shape::Json) },
        "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrStringArray" => {
            plain(Shape::SchemaOr(Box::new(parse_type(holder, "JSONSchemaProps"))))
        }
        _ => {
            let entry = find(holder.release, home, name)
                .unwrap_or_else(|| panic!("types.txt names an unknown type {home}.{name}"));
            Type { spelling: text, ..entry.as_type() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_entries() -> impl Iterator<Item = &'static Entry> {
        Release::ALL.iter().flat_map(|release| &*build_index(*release).leak())
    }

    #[test]
    fn a_field_exists_in_its_releases_and_keeps_its_number() {
        let number = |release, name, field| {
            let entry = find(release, "core.v1", name).unwrap();
            entry.fields().field(field).map(|field| field.tag_path[0])
        };
        assert_eq!(number(Release::V1_36, "NodeSystemInfo", "runningInUserNamespace"), None);
        assert_eq!(number(Release::V1_37, "NodeSystemInfo", "runningInUserNamespace"), Some(12));
        assert_eq!(number(Release::V1_36, "NodeAllocatableResourceClaimStatus", "resources"), Some(3));
        assert_eq!(number(Release::V1_37, "NodeAllocatableResourceClaimStatus", "resources"), None);
    }

    #[test]
    fn the_whole_table_parses() {
        for entry in all_entries() {
            match &entry.as_type().shape {
                Shape::Struct(fields) => assert_eq!(fields.get().name, entry.name),
                shape => assert!(entry.body.contains('='), "{entry:?} {shape:?}"),
            }
        }
    }

    #[test]
    fn every_field_but_the_type_is_in_the_protobuf_layout() {
        for entry in all_entries() {
            for field in &entry.fields().fields {
                let found = entry.layout().by_name(field.name.as_bytes());
                assert_eq!(found.is_none(), field.embedded == "TypeMeta", "{entry:?} {}", field.name);
            }
        }
    }

    #[test]
    fn lists_know_how_they_merge() {
        let pod = builtin("", "v1", "Pod").unwrap();
        let spec = pod.root.member("spec").unwrap();
        let Shape::List(containers) = &spec.member("containers").unwrap().shape else { panic!() };
        assert_eq!(containers.merge_key, Some("name"));
        let ports = containers.item.member("ports").unwrap();
        let Shape::List(list) = &ports.shape else { panic!() };
        let keys: Vec<_> = list.keys.iter().map(|key| (key.name.as_ref(), key.default.as_ref())).collect();
        assert_eq!(keys, [("containerPort", None), ("protocol", Some(&"TCP".into()))]);
        assert!(!ports.atomic && containers.item.member("command").unwrap().atomic);
        assert!(spec.member("nodeSelector").unwrap().atomic);
    }
}
