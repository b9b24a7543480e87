//! A stored object, kept as JSON text.
//!
//! The store holds `{"kind":..,"apiVersion":..,"metadata":{..},..}` without a resourceVersion, which is the revision of
//! the write and known only after it. It is spliced in once, when the text comes out of the store, into a line that is
//! ready for the socket of a watcher: `{"type":"MODIFIED","object":{..}}`. Readers and watchers share that one text.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use api::Resource;
use api::json::JsonExt;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::elision::Elided;
use super::encoding_cache::EncodingSlot;

const HEAD: &[u8] = br#"{"type":"MODIFIED","object":"#;
const TAIL: &[u8] = b"}\n";
const VERSION_FIELD: &[u8] = br#","apiVersion":""#;
const METADATA: &[u8] = br#""metadata":{"#;
const VERSION: &[u8] = br#""resourceVersion":""#;

/// A stored object: its text as clients see it, parsed only on demand.
#[derive(Debug, Default)]
pub(crate) struct Object {
    /// Empty for cluster-scoped objects.
    pub(crate) namespace: Box<str>,
    pub(crate) name: Box<str>,
    /// The store's revision of the last change: the resourceVersion.
    pub(crate) revision: i64,
    /// Whether it is encrypted with an outdated key. The next update rewrites it, even a no-op.
    pub(crate) is_stale: bool,
    /// The protobuf encoding of the whole object.
    pub(crate) protobuf: EncodingSlot,
    /// The protobuf encoding of its `meta.k8s.io/v1` `PartialObjectMetadata`.
    pub(crate) metadata_protobuf: EncodingSlot,
    /// Set if the text lacks a Secret's `data`.
    pub(super) elided: Option<Arc<Elided>>,
    /// The [`api::Schema::revision`] under which a custom resource is known to need no pruning or defaulting.
    fits: AtomicI64,
    line: Bytes,
    /// The byte range of the metadata in `line`.
    metadata: OnceLock<(u32, u32)>,
    typed: OnceLock<Option<Arc<dyn Any + Send + Sync>>>,
    labels: OnceLock<BTreeMap<String, String>>,
    fields: OnceLock<Box<Fields>>,
    reduced: OnceLock<Bytes>,
    row: OnceLock<Option<Bytes>>,
    node: OnceLock<Box<str>>,
}

/// The object with its selectable fields alone.
#[derive(Debug)]
struct Fields {
    /// As JSON: a value tree would take as much memory as the whole object.
    object: Box<str>,
    /// The field paths in `object`, which differ between the versions of a kind.
    selectable: Arc<[String]>,
}

impl Object {
    /// Builds an object from stored JSON. JSON that another API server wrote is normalized.
    pub(crate) fn from_stored(
        namespace: &str,
        name: &str,
        revision: i64,
        stored: &[u8],
    ) -> Result<Self, serde_json::Error> {
        // kube-apiserver ends its JSON with a newline, which would split the line of a watch event.
        let line = match splice(stored.trim_ascii_end(), revision) {
            Some(line) => line,
            None => splice(&encode(&serde_json::from_slice(stored)?), revision).ok_or_else(no_object)?,
        };
        Ok(Self::new(namespace.into(), name.into(), revision, line))
    }

    fn new(namespace: Box<str>, name: Box<str>, revision: i64, line: Bytes) -> Self {
        Self { namespace, name, revision, line, ..Self::default() }
    }

    /// An object from its value tree, at a revision.
    pub(crate) fn from_value(value: &Value, revision: i64) -> Result<Self, crate::error::Error> {
        let metadata = &value["metadata"];
        let text = |name: &str| metadata[name].str();
        Self::from_stored(text("namespace"), text("name"), revision, &encode(value))
            .map_err(crate::error::Error::internal)
    }

    /// A copy with another resourceVersion. The last state of a deleted object carries that of the deletion.
    pub(crate) fn at(&self, revision: i64) -> Self {
        let json = &self.line[HEAD.len()..];
        let begin = find(json, VERSION).expect("every object has a resourceVersion") + VERSION.len();
        let end = begin + find(&json[begin..], b"\"").expect("a string ends");
        let mut line = Vec::with_capacity(self.line.len() + 2);
        line.extend_from_slice(&self.line[..HEAD.len() + begin]);
        let _ = write!(line, "{revision}");
        line.extend_from_slice(&json[end..]);
        let fits = self.fits.load(Ordering::Relaxed).into();
        let elided = self.elided.clone();
        Self { fits, elided, ..Self::new(self.namespace.clone(), self.name.clone(), revision, line.into()) }
    }

    /// Whether the text is known to be what a reader of `resource` gets.
    pub(crate) fn fits(&self, resource: &Resource) -> bool {
        let revision = resource.schema.revision;
        self.has_version(&resource.group, &resource.version)
            && (revision == 0 || revision == self.fits.load(Ordering::Relaxed))
    }

    /// Records that the object needs no pruning or defaulting until the resource's CRD changes.
    pub(crate) fn mark_fitting(&self, resource: &Resource) {
        self.fits.store(resource.schema.revision, Ordering::Relaxed);
    }

    /// The JSON that goes to clients.
    pub(crate) fn json(&self) -> Bytes {
        self.line.slice(HEAD.len()..self.line.len() - TAIL.len())
    }

    /// The cache key: `namespace/name`, or `name`.
    pub(crate) fn key(&self) -> Box<str> {
        match &*self.namespace {
            "" => self.name.clone(),
            namespace => format!("{namespace}/{}", self.name).into(),
        }
    }

    /// The event `MODIFIED` with this object, as a line of a watch response.
    pub(crate) fn line(&self) -> Bytes {
        self.line.clone()
    }

    /// Whether the text is of that version of its kind.
    pub(crate) fn has_version(&self, group: &str, version: &str) -> bool {
        let json = &self.line[HEAD.len()..];
        let own =
            find(&json[..json.len().min(512)], VERSION_FIELD).map(|at| &json[at + VERSION_FIELD.len()..]);
        own.is_some_and(|own| {
            let own = if group.is_empty() {
                Some(own)
            } else {
                own.strip_prefix(group.as_bytes()).and_then(|own| own.strip_prefix(b"/"))
            };
            own.and_then(|own| own.strip_prefix(version.as_bytes()))
                .is_some_and(|rest| rest.first() == Some(&b'"'))
        })
    }

    /// The version that the text is in, such as `v1`.
    pub(crate) fn version(&self) -> String {
        api::group_version(&api::decode::type_of(&self.json()).0).version
    }

    /// The size of the JSON in bytes, with any elided data.
    pub(crate) fn size(&self) -> usize {
        self.elided.as_ref().map_or(self.line.len(), |elided| elided.size)
    }

    /// The JSON after kind and apiVersion, without the opening brace: lists of built-in kinds leave them out.
    pub(crate) fn untyped(&self) -> Bytes {
        let json = self.json();
        json.slice(head(&json).map_or(1, |at| at - METADATA.len())..)
    }

    /// The value tree, parsed on each call.
    pub(crate) fn value(&self) -> Value {
        // One check of the whole text is cheaper than `from_slice`'s check of each string.
        serde_json::from_str(str::from_utf8(&self.json()).expect("JSON is text"))
            .expect("stored objects are JSON")
    }

    /// The JSON of the metadata.
    pub(crate) fn metadata(&self) -> Bytes {
        let &(start, end) = self.metadata.get_or_init(|| {
            let at = HEAD.len() + head(&self.line[HEAD.len()..]).expect("every object is normalized") - 1;
            let offset = |at| u32::try_from(at).expect("objects are smaller than 4 GiB");
            (offset(at), offset(at + length(&self.line[at..])))
        });
        self.line.slice(start as usize..end as usize)
    }

    /// The projection that `make` computes from the JSON, memoized. Always pass the same function per kind.
    pub(crate) fn reduced(&self, make: impl FnOnce(&[u8]) -> Vec<u8>) -> Bytes {
        self.reduced.get_or_init(|| make(&self.json()).into()).clone()
    }

    /// The JSON of the object's table row, memoized. `None` if `make` gives none.
    pub(crate) fn row(&self, make: impl FnOnce() -> Option<Bytes>) -> Option<&str> {
        let row = self.row.get_or_init(make).as_deref();
        row.map(|row| std::str::from_utf8(row).expect("JSON is text"))
    }

    /// The object as a typed struct, parsed once and kept. Always ask for the same type per kind;
    /// `None` if the object is not of that type.
    pub(crate) fn typed<K: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<K>> {
        let parse =
            || Some(Arc::new(api::decode::from_slice::<K>(&self.json()).ok()?) as Arc<dyn Any + Send + Sync>);
        self.typed.get_or_init(parse).clone()?.downcast().ok()
    }

    /// The object's `spec.nodeName`; empty if absent.
    pub(crate) fn node(&self) -> &str {
        #[derive(Default, Deserialize)]
        struct Placed {
            spec: Option<Spec>,
        }
        #[derive(Deserialize)]
        struct Spec {
            #[serde(rename = "nodeName")]
            node: Option<Box<str>>,
        }
        self.node.get_or_init(|| {
            let placed = serde_json::from_slice::<Placed>(&self.json()).unwrap_or_default();
            placed.spec.and_then(|spec| spec.node).unwrap_or_default()
        })
    }

    /// Whether [`Object::row`] has a row.
    pub(crate) fn has_row(&self) -> bool {
        self.row.get().is_some_and(Option::is_some)
    }

    /// The bytes that [`Object::labels`] parses, or a share of those that it skips.
    pub(crate) fn labels_cost(&self) -> usize {
        if self.labels.get().is_some() { 0 } else { self.line.len() / 4 }
    }

    /// The bytes that [`Object::fields`] parses.
    pub(super) fn fields_cost(&self, selectable: &Arc<[String]>) -> usize {
        let kept = self.fields.get().filter(|kept| kept.selectable == *selectable);
        kept.map_or(self.line.len(), |kept| kept.object.len())
    }

    /// The object's labels, parsed once.
    pub(crate) fn labels(&self) -> &BTreeMap<String, String> {
        #[derive(Default, Deserialize)]
        struct Metadata {
            #[serde(default)]
            labels: Option<BTreeMap<String, String>>,
        }
        let read = || serde_json::from_slice::<Metadata>(&self.metadata()).unwrap_or_default();
        self.labels.get_or_init(|| read().labels.unwrap_or_default())
    }

    /// The object with its selectable fields alone.
    pub(crate) fn fields(&self, selectable: &Arc<[String]>) -> Value {
        let pick = || project(&self.value(), selectable);
        // Memoized for the first caller's paths, which nearly all callers share.
        let kept = self.fields.get_or_init(|| {
            Box::new(Fields { object: pick().to_string().into(), selectable: selectable.clone() })
        });
        if Arc::ptr_eq(&kept.selectable, selectable) || kept.selectable == *selectable {
            serde_json::from_str(&kept.object).expect("it was written as JSON")
        } else {
            pick()
        }
    }
}

/// Finds an object in a list of one namespace, which is ordered by name.
pub(crate) fn find_by_name<'a>(objects: &'a [Arc<Object>], name: &str) -> Option<&'a Arc<Object>> {
    objects.binary_search_by(|object| (*object.name).cmp(name)).ok().map(|index| &objects[index])
}

/// The total size of the objects' JSON.
pub(crate) fn total_size<'a>(objects: impl IntoIterator<Item = &'a Arc<Object>>) -> usize {
    objects.into_iter().map(|object| object.size()).sum()
}

/// Whether [`Object::from_stored`] takes a text that [`encode`] made.
pub(super) fn is_readable(text: &[u8]) -> bool {
    head(text).is_some_and(|at| text.get(at) != Some(&b'}'))
}

/// Fails unless the text is JSON. [`Object::from_stored`] reads only its beginning.
pub(super) fn check_syntax(text: &[u8]) -> Result<(), serde_json::Error> {
    let text = str::from_utf8(text).map_err(<serde_json::Error as serde::de::Error>::custom)?;
    serde_json::from_str::<IgnoredAny>(text).map(drop)
}

/// The text for the store: kind, apiVersion and metadata first, and no resourceVersion.
pub(crate) fn encode(object: &Value) -> Vec<u8> {
    let mut text = Vec::with_capacity(4096);
    let mut separator = b'{';
    let mut field = |text: &mut Vec<u8>, name: &str, value: &Value| {
        text.push(separator);
        separator = b',';
        serde_json::to_writer(&mut *text, name).expect("memory takes every string");
        text.push(b':');
        let mut serializer = serde_json::Serializer::new(text);
        let written = match value.as_object().filter(|_| name == "metadata") {
            Some(metadata) => {
                serializer.collect_map(metadata.iter().filter(|(key, _)| *key != "resourceVersion"))
            }
            None => value.serialize(&mut serializer),
        };
        written.expect("memory takes every value");
    };
    let Some(map) = object.as_object() else { return text };
    for name in ["kind", "apiVersion", "metadata"] {
        field(&mut text, name, &object[name]);
    }
    for (name, value) in
        map.iter().filter(|(name, _)| !matches!(name.as_str(), "kind" | "apiVersion" | "metadata"))
    {
        field(&mut text, name, value);
    }
    text.push(b'}');
    text
}

/// Inserts the resourceVersion, and wraps the object in a watch event. `None` if the field order is not [`encode`]'s.
fn splice(stored: &[u8], revision: i64) -> Option<Bytes> {
    let at = head(stored)?;
    if stored.get(at) == Some(&b'}') {
        return None;
    }
    let mut line = Vec::with_capacity(HEAD.len() + stored.len() + VERSION.len() + 24 + TAIL.len());
    line.extend_from_slice(HEAD);
    line.extend_from_slice(&stored[..at]);
    // Objects that are not stored have no resourceVersion.
    if revision > 0 {
        line.extend_from_slice(VERSION);
        let _ = write!(line, "{revision}\",");
    }
    line.extend_from_slice(&stored[at..]);
    line.extend_from_slice(TAIL);
    Some(line.into())
}

/// Where the fields of metadata begin, if the text begins with kind, apiVersion and metadata.
fn head(text: &[u8]) -> Option<usize> {
    let mut at = 0;
    for begin in [&br#"{"kind":""#[..], br#","apiVersion":""#] {
        at += text[at..].starts_with(begin).then_some(begin.len())?;
        at += find(&text[at..], b"\"")? + 1;
    }
    text[at..].starts_with(b",").then_some(())?;
    text[at + 1..].starts_with(METADATA).then_some(at + 1 + METADATA.len())
}

fn no_object() -> serde_json::Error {
    serde::de::Error::custom("a stored value is no object with kind, apiVersion and metadata")
}

/// The length of the JSON value at the start of `text`.
fn length(text: &[u8]) -> usize {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    values.next();
    values.byte_offset()
}

fn find(text: &[u8], what: &[u8]) -> Option<usize> {
    text.windows(what.len()).position(|window| window == what)
}

fn project(value: &Value, paths: &[String]) -> Value {
    let mut picked = Value::Object(serde_json::Map::new());
    for path in ["metadata.name", "metadata.namespace"].into_iter().chain(paths.iter().map(String::as_str)) {
        // The one selector that is not named as its field.
        let path = if path == "status.successful" { "status.succeeded" } else { path };
        let found = path.split('.').try_fold(value, |at, part| at.get(part));
        if let Some(found) = found {
            let mut at = &mut picked;
            for part in path.split('.') {
                at = &mut at[part];
            }
            *at = found.clone();
        }
    }
    picked
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_text_carries_its_version_once_and_serves_readers_watchers_and_lists() {
        let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "\"metadata\":{"},
            "metadata": {"name": "a", "resourceVersion": "3"}});
        let object = Object::from_stored("ns", "a", 42, &encode(&value)).unwrap();
        let text = r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"resourceVersion":"42","name":"a"},"data":{"a":"\"metadata\":{"}}"#;
        assert_eq!(object.json(), text.as_bytes());
        assert_eq!(object.line(), format!("{{\"type\":\"MODIFIED\",\"object\":{text}}}\n").as_bytes());
        assert!(object.untyped().starts_with(br#""metadata":{"resourceVersion""#));
        assert_eq!(object.at(7).json(), text.replace("42", "7").as_bytes());
        assert_eq!(object.metadata(), &br#"{"resourceVersion":"42","name":"a"}"#[..]);
    }

    #[test]
    fn json_in_another_field_order_is_normalized() {
        let object =
            Object::from_stored("", "a", 5, br#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"a"}}"#)
                .unwrap();
        assert_eq!(
            object.json(),
            &br#"{"kind":"Node","apiVersion":"v1","metadata":{"resourceVersion":"5","name":"a"}}"#[..]
        );
    }

    #[test]
    fn json_that_kube_apiserver_stored_makes_one_line() {
        let stored = r#"{"kind":"Node","apiVersion":"v1","metadata":{"name":"a"}}"#;
        let line = |stored: &str| Object::from_stored("", "a", 5, stored.as_bytes()).unwrap().line();
        assert_eq!(line(&format!("{stored}\n")), line(stored));
    }

    #[test]
    fn a_text_is_readable_exactly_if_it_can_be_read() {
        let good = serde_json::json!({"kind": "A", "apiVersion": "v1", "metadata": {"name": "a"}});
        for (field, value) in [
            ("a", Value::Null),
            ("kind", Value::Null),
            ("kind", "\"".into()),
            ("metadata", serde_json::json!({})),
        ] {
            let mut object = good.clone();
            object[field] = value;
            let text = encode(&object);
            assert_eq!(
                (is_readable(&text), Object::from_stored("", "a", 1, &text).is_ok()),
                (field == "a", field == "a")
            );
        }
    }
}
