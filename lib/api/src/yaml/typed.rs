//! Decodes Windlass's own configuration files, in which a field's type decides what a scalar means: `no` is false in
//! a boolean field and the text "no" in a name. An error has the field's path and line, and quotes no value.

use std::collections::HashMap;
use std::fmt::{self, Display};

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::Value;

use super::confidential::{is_name, unquoted, without_bare_keys, without_values};
use super::tree::{self, Content, Documents, Verbatim};
use super::{YamlError, scalar};

/// The tags that mean something. Any other is taken for a value such as `!abc` that lacks its quotes.
const KNOWN_TAGS: [&str; 6] = ["str", "int", "float", "bool", "null", "binary"];

/// A document whose scalars have no type yet.
pub struct Document(Node);

/// Parses a stream of documents; empty ones are left out. A duplicate key is an error.
pub fn documents(text: &str) -> Result<Vec<Document>, YamlError> {
    parse(text).map_err(|error| unquoted(error, text, parse))
}

impl Document {
    /// Deserializes the document. A null in a struct's field stands for an absent field.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, YamlError> {
        T::deserialize(&self.0).map_err(|error| {
            let message = error.at(&self.0).to_string();
            let untyped = Value::deserialize(&self.0).unwrap_or_default();
            serde_json::Error::custom(without_bare_keys(message, &untyped)).into()
        })
    }
}

fn parse(text: &str) -> Result<Vec<Document>, YamlError> {
    let mut stream = Documents::new(text.as_bytes())?.verbatim();
    let mut documents = Vec::new();
    while let Some(nodes) = stream.next_nodes()? {
        let root = Node::expand(&nodes, 0)?;
        if !root.is_null() {
            documents.push(Document(root));
        }
    }
    Ok(documents)
}

/// A value with its aliases and merge keys expanded.
struct Node {
    line: u64,
    shape: Shape,
}

enum Shape {
    Scalar(Verbatim),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

struct Entry {
    key: String,
    line: u64,
    value: Node,
}

impl Node {
    /// [`Documents::next_nodes`] has bounded the depth and the aliases, and checked the merges.
    fn expand(nodes: &[tree::Node], at: usize) -> Result<Self, YamlError> {
        let shape = match &nodes[at].content {
            Content::Verbatim(scalar) => Shape::Scalar(scalar.clone()),
            Content::Merge => Shape::Scalar(Verbatim { text: "<<".to_owned(), tag: None, is_plain: false }),
            Content::Scalar(_) => unreachable!("the scalars are read verbatim"),
            Content::Alias(_, target) => return Self::expand(nodes, *target),
            Content::List(items) => {
                Shape::List(items.iter().map(|&item| Self::expand(nodes, item)).collect::<Result<_, _>>()?)
            }
            Content::Map(pairs) => Shape::Map(Self::expand_entries(nodes, pairs)?),
        };
        Ok(Self { line: nodes[at].line, shape })
    }

    /// As in a manifest, the last entry for a key wins, and the first map of a merge's list.
    fn expand_entries(nodes: &[tree::Node], pairs: &[usize]) -> Result<Vec<Entry>, YamlError> {
        let mut entries = Vec::new();
        let mut lines = HashMap::new();
        for &[key, value] in pairs.as_chunks().0 {
            let line = nodes[key].line;
            let value = Self::expand(nodes, value)?;
            if matches!(nodes[key].content, Content::Merge) {
                entries.extend(value.into_merged());
            } else if let Shape::Scalar(Verbatim { text: key, .. }) = Self::expand(nodes, key)?.shape {
                if let Some(first) = lines.insert(key.clone(), line) {
                    let name =
                        if is_name(&key) && !value.is_null() { format!(" `{key}`") } else { String::new() };
                    return Err(YamlError::syntax(format!(
                        "line {line}: duplicate key{name}; line {first} has it too"
                    )));
                }
                entries.push(Entry { key, line, value });
            }
        }

        let last: HashMap<_, _> =
            entries.iter().enumerate().map(|(at, entry)| (entry.key.clone(), at)).collect();
        Ok(entries
            .into_iter()
            .enumerate()
            .filter(|(at, entry)| last[&entry.key] == *at)
            .map(|(_, entry)| entry)
            .collect())
    }

    fn into_merged(self) -> Vec<Entry> {
        match self.shape {
            Shape::Map(entries) => entries,
            Shape::List(maps) => maps.into_iter().rev().flat_map(Self::into_merged).collect(),
            Shape::Scalar(_) => Vec::new(),
        }
    }

    /// The text of a scalar.
    fn text(&self) -> Result<Option<&str>, Error> {
        let Shape::Scalar(scalar) = &self.shape else { return Ok(None) };
        let is_known =
            |tag: &str| tag.strip_prefix(scalar::TAGS).is_some_and(|name| KNOWN_TAGS.contains(&name));
        if !scalar.tag.as_deref().is_none_or(is_known) {
            return Err(Error::custom("quote a value that starts with !"));
        }
        Ok(Some(&scalar.text))
    }

    /// What a scalar means in a manifest.
    fn resolved(&self) -> Option<Value> {
        let Shape::Scalar(scalar) = &self.shape else { return None };
        scalar::resolve(scalar.tag.as_deref(), scalar.is_plain, scalar.text.clone()).ok()
    }

    fn is_null(&self) -> bool {
        self.resolved() == Some(Value::Null)
    }

    /// What a scalar means where no type is known. That is YAML 1.2, in which wladm prints such values: `no`, `0644`
    /// and `1_000` are text.
    fn untyped(&self, text: &str) -> Result<Value, Error> {
        let is_tagged = matches!(&self.shape, Shape::Scalar(scalar) if scalar.tag.is_some());
        let is_octal = matches!(text.trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9', ..]);
        Ok(match self.resolved() {
            None if is_tagged => return Err(Error::custom("the value does not have the type of its tag")),
            Some(Value::Null) => Value::Null,
            Some(Value::Bool(value)) if text.eq_ignore_ascii_case(&value.to_string()) => value.into(),
            Some(Value::Number(number)) if !is_octal && !text.contains('_') => {
                Value::Number(text.parse().unwrap_or(number))
            }
            _ => text.into(),
        })
    }
}

/// Implements the methods for booleans and numbers, which have the spellings of a manifest.
macro_rules! deserialize_resolved {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.resolved() {
                Some(value) => value.deserialize_any(visitor).map_err(Error::custom),
                None => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.shape {
            Shape::Scalar(_) => self
                .untyped(self.text()?.unwrap_or_default())?
                .deserialize_any(visitor)
                .map_err(Error::custom),
            Shape::List(items) => visitor.visit_seq(Items(items.iter().enumerate())),
            Shape::Map(entries) => visitor.visit_map(Entries { rest: entries, fields: &[] }),
        }
    }

    deserialize_resolved! {
        deserialize_bool deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.text()? {
            Some(text) => visitor.visit_str(text),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() {
            visitor.visit_seq(Items([].iter().enumerate()))
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match &self.shape {
            Shape::Map(entries) => visitor.visit_map(Entries { rest: entries, fields }),
            Shape::List(items) if items.is_empty() => visitor.visit_map(Entries { rest: &[], fields }),
            // A derived visitor would take the items for the fields in their order.
            Shape::List(_) => Err(Error::invalid_type(Unexpected::Seq, &visitor)),
            Shape::Scalar(_) if self.is_null() => visitor.visit_map(Entries { rest: &[], fields }),
            Shape::Scalar(_) => self.deserialize_any(visitor),
        }
    }

    /// Only variants without data are supported.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.text()? {
            Some(text) => visitor.visit_enum(StrDeserializer::new(text)),
            None => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! { char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any }
}

struct Items<'a>(std::iter::Enumerate<std::slice::Iter<'a, Node>>);

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(item).map(Some).map_err(|error| error.at(item).within(&format!("[{index}]")))
    }
}

struct Entries<'a> {
    /// Starts with the entry whose value is asked for next.
    rest: &'a [Entry],
    /// The fields of the struct; none for a map.
    fields: &'static [&'static str],
}

impl<'de> de::MapAccess<'de> for Entries<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        // A null under an unknown key stays an error, since `{password:x}` is one.
        while let [entry, rest @ ..] = self.rest
            && entry.value.is_null()
            && self.fields.contains(&entry.key.as_str())
        {
            self.rest = rest;
        }

        let Some(entry) = self.rest.first() else { return Ok(None) };
        let key = seed.deserialize(StrDeserializer::<Error>::new(&entry.key));
        key.map(Some).map_err(|error| Error { line: Some(entry.line), ..error })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let entry = self.rest.split_off_first().expect("a value follows its key");
        seed.deserialize(&entry.value)
            .map_err(|error| error.at(&entry.value).within(&format!(".{}", entry.key)))
    }
}

/// A mismatch of a document and a type. It gains its place as it is passed up.
#[derive(Debug)]
struct Error {
    message: String,
    path: String,
    line: Option<u64>,
}

impl Error {
    fn at(self, node: &Node) -> Self {
        Self { line: self.line.or(Some(node.line)), ..self }
    }

    fn within(self, step: &str) -> Self {
        Self { path: format!("{step}{}", self.path), ..self }
    }
}

impl Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(formatter, "{}: ", self.path.trim_prefix('.'))?;
        }
        formatter.write_str(&without_values(&self.message))?;
        self.line.map_or(Ok(()), |line| write!(formatter, " at line {line}"))
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self { message: message.to_string(), path: String::new(), line: None }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Host {
        name: String,
        tainted: bool,
        port: u16,
        labels: BTreeMap<String, String>,
        peers: Vec<Host>,
        extra: Value,
    }

    fn decode(text: &str) -> Result<Host, YamlError> {
        documents(text)?[0].decode()
    }

    #[test]
    fn a_fields_type_decides_what_a_scalar_means() {
        let text = "name: no\ntainted: yes\nport: 1_000\nlabels: {rack: 1.10, y: 0123, yes: null}\npeers: null\n\
                    extra: [no, true, 0644, 1.37, 2, '3', ~]";
        let labels = [("rack", "1.10"), ("y", "0123"), ("yes", "null")];

        let expected = Host {
            name: "no".to_owned(),
            tainted: true,
            port: 1000,
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            peers: Vec::new(),
            extra: json!(["no", true, "0644", 1.37, 2, "3", null]),
        };
        assert_eq!(decode(text).unwrap(), expected);
    }

    #[test]
    fn merged_fields_can_be_overridden() {
        let host =
            decode("peers:\n- &a {name: a, port: 1}\n- &b {port: 2, tainted: on}\n- {<<: [*a, *b], name: c}")
                .unwrap();
        assert_eq!(host.peers[2], Host { name: "c".to_owned(), port: 1, tainted: true, ..Host::default() });
    }

    #[test]
    fn an_error_names_the_path_and_the_line() {
        for (text, start, end) in [
            ("tainted: yes\nnome: a\nport: 1", "unknown field `nome`", " at line 2"),
            (
                "peers:\n- {}\n- name: a\n  port: x",
                "peers[1].port: invalid type: string, expected u16",
                " at line 4",
            ),
            ("port: 1\nname: !abc\n", "name: quote a value that starts with !", " at line 2"),
            ("port: 1\npeers: [[a]]", "peers[0]: invalid type: sequence", " at line 2"),
            ("name: a\nport: 1\nname: b", "yaml: line 3: duplicate key `name`", "line 1 has it too"),
            ("name: a\nport: 1\n- b\n", "yaml: line 3: did not find expected key", "from line 1"),
            ("port: 1\nname: {{ a }}\npeers: []\n", "yaml: line 2: invalid map key", "["),
            ("port: 1\npeers: &a [*a]\n", "yaml: line 2: an anchor contains itself", ""),
            ("port: 1\nname: a\x1b\npeers: []\n", "yaml: line 2: a control character", ""),
            ("p\0o\0r\0t\0:\0 \x001\0\n\0", "yaml: line 1: a control character", "save it as UTF-8"),
        ] {
            let error = decode(text).unwrap_err().to_string();
            assert!(error.starts_with(start) && error.ends_with(end), "{text}: {error}");
        }
    }
}
