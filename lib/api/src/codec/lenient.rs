//! Deserializes stored objects into Rust types, including values that the API allows and `k8s-openapi` rejects.
//!
//! A time past the end of `Timestamp` is clamped, and a null where the type has no `Option` is Go's zero value. Of
//! duplicate fields, the last one counts. Request bodies are not read here, but against their schema.
//!
//! Each struct's visitor is compiled once for every deserializer that it meets. So there is one, whose generic methods
//! are a few calls each. It walks maps and lists itself, and leaves numbers, escapes and skipping to `serde_json`.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Expected, IgnoredAny, IntoDeserializer,
    MapAccess, SeqAccess, Unexpected, Visitor,
};
use serde_json::de::StrRead;
use serde_json::{Error, Value};

use crate::time;

/// Go's zero time.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
/// The nesting that `serde_json` allows.
const MAX_DEPTH: usize = 127;

/// Deserializes JSON that an API server sent.
// Not inlined, so that other crates link this crate's instances instead of compiling their own.
#[inline(never)]
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    match deserialize(json, Times::Verbatim) {
        Ok(value) => Ok(value),
        Err(error) => match normalize(json) {
            Some(json) => deserialize(&json, Times::Repaired).or(Err(error)),
            None => Err(error),
        },
    }
}

/// Deserializes an object that an API server stores.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    from_slice(&super::to_vec(value))
}

/// How times are read. They are recognized by their types' names, which a program's own types may have too, so they
/// are repaired only in an object that cannot be read otherwise.
#[derive(Clone, Copy, PartialEq)]
enum Times {
    Verbatim,
    Repaired,
}

fn deserialize<T: DeserializeOwned>(json: &[u8], times: Times) -> Result<T, Error> {
    let mut decoder = Decoder::new(json, times)?;
    match T::deserialize(&mut decoder) {
        Ok(value) if decoder.peek().is_none() => Ok(value),
        result => Err(decoder.locate(json, result.err())),
    }
}

/// Rewrites JSON without duplicate fields and whitespace, or else without invalid UTF-8. `None` if it is no JSON.
fn normalize(json: &[u8]) -> Option<Vec<u8>> {
    if let Ok(value) = serde_json::from_slice::<Value>(json) {
        return Some(super::to_vec(&value));
    }
    serde_json::from_slice::<IgnoredAny>(json).ok()?;

    // Like invalid UTF-8, an unpaired surrogate is an error only in a string that is not skipped.
    let parts = json
        .utf8_chunks()
        .flat_map(|chunk| [chunk.valid(), if chunk.invalid().is_empty() { "" } else { r"\ud800?" }]);
    Some(parts.collect::<String>().into_bytes())
}

struct Decoder<'de> {
    rest: &'de str,
    times: Times,
    depth: usize,
    /// Whether the next value is a key, in which numbers and booleans are quoted.
    is_key: bool,
}

impl<'de> Decoder<'de> {
    fn new(json: &'de [u8], times: Times) -> Result<Self, Error> {
        Ok(Self { rest: std::str::from_utf8(json).map_err(Error::custom)?, times, depth: 0, is_key: false })
    }

    /// Returns `serde_json`'s error if the text is no JSON, else `error` with the current position.
    fn locate(&self, json: &[u8], error: Option<Error>) -> Error {
        serde_json::from_slice::<IgnoredAny>(json).err().unwrap_or_else(|| {
            let error = error.unwrap_or_else(malformed);
            let message = error.to_string();
            let within_value = format!(" at line {} column {}", error.line(), error.column());
            let lines = json[..json.len().saturating_sub(self.rest.len())].split(|byte| *byte == b'\n');
            let (line, column) = lines.fold((0, 0), |(line, _), text| (line + 1, text.len()));
            Error::custom(format!(
                "{} at line {line} column {column}",
                message.trim_end_matches(&within_value)
            ))
        })
    }

    fn peek(&mut self) -> Option<u8> {
        loop {
            match self.rest.as_bytes() {
                [b' ' | b'\n' | b'\r' | b'\t', ..] => self.rest = &self.rest[1..],
                [next, ..] => return Some(*next),
                [] => return None,
            }
        }
    }

    /// Consumes an ASCII character if it is next.
    fn take(&mut self, character: u8) -> bool {
        let is_next = self.peek() == Some(character);
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    fn expect(&mut self, character: u8) -> Result<(), Error> {
        if self.take(character) { Ok(()) } else { Err(malformed()) }
    }

    fn take_null(&mut self) -> bool {
        self.peek() == Some(b'n') && self.rest.strip_prefix("null").map(|rest| self.rest = rest).is_some()
    }

    /// Reads the next value with `serde_json`.
    fn parse<T: Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let mut values = serde_json::Deserializer::from_str(self.rest).into_iter();
        let value = values.next().ok_or_else(malformed)??;
        self.rest = &self.rest[values.byte_offset()..];
        Ok(value)
    }

    /// Skips the next value, and returns its text.
    fn skip(&mut self) -> Result<&'de str, Error> {
        let before = self.rest;
        self.parse::<IgnoredAny>()?;
        Ok(&before[..before.len() - self.rest.len()])
    }

    fn scalar(&mut self) -> Result<serde_json::Deserializer<StrRead<'de>>, Error> {
        let text = self.skip()?;
        Ok(serde_json::Deserializer::from_str(if self.is_key { text.trim_matches('"') } else { text }))
    }

    fn string(&mut self) -> Result<Cow<'de, str>, Error> {
        if self.take_null() {
            return Ok(Cow::Borrowed(""));
        }
        let bytes = self.rest.as_bytes();
        // Most strings are short and have no escape. `serde_json` is faster for the others.
        if let [b'"', ..] = bytes {
            let mut end = 1;
            while end < bytes.len() && end < 128 && !matches!(bytes[end], b'\\' | ..b' ') {
                if bytes[end] == b'"' {
                    let text = &self.rest[1..end];
                    self.rest = &self.rest[end + 1..];
                    return Ok(Cow::Borrowed(text));
                }
                end += 1;
            }
        }
        let quoted = self.skip()?;
        match quoted.starts_with('"') && !quoted.contains('\\') {
            true => Ok(Cow::Borrowed(&quoted[1..quoted.len() - 1])),
            false => serde_json::from_str(quoted).map(Cow::Owned),
        }
    }

    /// Reads a time, as text that `Timestamp` accepts if Go does.
    fn time(&mut self) -> Result<Cow<'de, str>, Error> {
        if self.take_null() {
            return Ok(Cow::Borrowed(ZERO_TIME));
        }
        let text = self.string()?;
        let clamped = text.parse::<jiff::Timestamp>().err().and_then(|_| time::parse(&text));
        Ok(clamped.map_or(text, |time| Cow::Owned(time.to_string())))
    }

    /// Begins a map or a list. A null is an empty one.
    fn open(
        &mut self,
        [opening, closing]: [u8; 2],
        expected: &dyn Expected,
    ) -> Result<Items<'_, 'de>, Error> {
        let is_null = self.take_null();
        if !is_null && !self.take(opening) {
            let found = match self.parse()? {
                Value::Object(_) => "map",
                Value::Array(_) => "sequence",
                Value::String(_) => "string",
                Value::Number(_) => "number",
                Value::Bool(_) | Value::Null => "boolean",
            };
            return Err(Error::invalid_type(Unexpected::Other(found), expected));
        }
        self.depth += usize::from(!is_null);
        if self.depth > MAX_DEPTH {
            return Err(Error::custom("recursion limit exceeded"));
        }
        Ok(Items { decoder: self, closing, is_first: true, is_closed: is_null, missing: None, resume: None })
    }

    fn open_struct(
        &mut self,
        name: &str,
        fields: &[&str],
        expected: &dyn Expected,
    ) -> Result<Items<'_, 'de>, Error> {
        let missing = match name {
            _ if self.times == Times::Verbatim => None,
            "Condition" if fields.contains(&"lastTransitionTime") => {
                Some(r#""lastTransitionTime":"0001-01-01T00:00:00Z""#)
            }
            "EventSeries" if fields.contains(&"lastObservedTime") => {
                Some(r#""lastObservedTime":"0001-01-01T00:00:00Z""#)
            }
            _ => None,
        };
        Ok(Items { missing, ..self.open(*b"{}", expected)? })
    }

    fn visit_seq<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let depth = self.depth;
        let items = self.open(*b"[]", &visitor)?;
        let value = visitor.visit_seq(items)?;
        self.close(depth, b']')?;
        Ok(value)
    }

    /// Ends a map or list that began at `depth`, if its visitor has not read on to the end, as a tuple's does not.
    fn close(&mut self, depth: usize, closing: u8) -> Result<(), Error> {
        if std::mem::replace(&mut self.depth, depth) == depth { Ok(()) } else { self.expect(closing) }
    }
}

fn malformed() -> Error {
    Error::custom("unexpected character")
}

/// The entries of a map, or the elements of a list.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    closing: u8,
    is_first: bool,
    is_closed: bool,
    /// The entry to add unless its key has a value: a time that `k8s-openapi` requires, and the API does not.
    missing: Option<&'static str>,
    /// The input, while that entry is read.
    resume: Option<&'de str>,
}

impl<'de> Items<'_, 'de> {
    fn has_next(&mut self) -> Result<bool, Error> {
        if !self.is_closed && self.decoder.take(self.closing) {
            self.is_closed = true;
            self.decoder.depth -= 1;
        }
        if !self.is_closed && !std::mem::take(&mut self.is_first) {
            self.decoder.expect(b',')?;
        }
        Ok(!self.is_closed)
    }

    fn has_key(&mut self) -> Result<bool, Error> {
        if let Some(input) = self.resume.take() {
            self.decoder.rest = input;
        }
        if !self.has_next()? {
            let Some(entry) = self.missing.take() else { return Ok(false) };
            self.resume = Some(std::mem::replace(&mut self.decoder.rest, entry));
        }
        if self.decoder.peek() != Some(b'"') {
            return Err(malformed());
        }

        if let Some(entry) = self.missing
            && let Some((key, _)) = entry.split_once(':')
            && let Some(value) = self.decoder.rest.strip_prefix(key)
        {
            self.missing = None;
            if let Some(input) = value.strip_prefix(":null") {
                self.resume = Some(input);
                self.decoder.rest = entry;
            }
        }

        self.decoder.is_key = true;
        Ok(true)
    }

    fn value(&mut self) -> Result<&mut Decoder<'de>, Error> {
        self.decoder.is_key = false;
        self.decoder.expect(b':').map(|()| &mut *self.decoder)
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        Ok(if self.has_next()? { Some(seed.deserialize(&mut *self.decoder)?) } else { None })
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        Ok(if self.has_key()? { Some(seed.deserialize(&mut *self.decoder)?) } else { None })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.value()?)
    }
}

/// Methods that `serde_json` serves from the text of a key, or of a value that begins with `$first`. Any other value
/// is left to the visitor, which may accept more than it has asked for.
macro_rules! delegate {
    ($first:pat => $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.is_key || matches!(self.peek(), Some($first)) {
                self.scalar()?.$method(visitor)
            } else {
                self.deserialize_any(visitor)
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek() {
            Some(b'{') => self.deserialize_map(visitor),
            Some(b'[') => self.deserialize_seq(visitor),
            Some(b'"') => self.deserialize_str(visitor),
            Some(b't' | b'f') => visitor.visit_bool(self.parse()?),
            _ if self.take_null() => visitor.visit_unit(),
            _ => self.parse::<serde_json::Number>()?.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.take_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match name {
            "Time" | "MicroTime"
                if self.times == Times::Repaired && matches!(self.peek(), Some(b'"' | b'n')) =>
            {
                visitor.visit_newtype_struct(self.time()?.into_deserializer())
            }
            // The name by which `RawValue` asks for the text.
            _ if name.starts_with('$') => self.scalar()?.deserialize_newtype_struct(name, visitor),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !matches!(self.peek(), Some(b'"' | b'n')) {
            return self.deserialize_any(visitor);
        }

        match self.string()? {
            Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
            Cow::Owned(text) => visitor.visit_str(&text),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(&self.string()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek() {
            Some(b'[' | b'n') => self.visit_seq(visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek() {
            Some(b'{' | b'n') => self.deserialize_struct("", &[], visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.peek() == Some(b'[') {
            return self.visit_seq(visitor);
        }

        let depth = self.depth;
        let items = self.open_struct(name, fields, &visitor)?;
        let value = visitor.visit_map(items)?;
        self.close(depth, b'}')?;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        serde_json::Deserializer::from_str(self.skip()?).deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }

    delegate! { b't' | b'f' => deserialize_bool }
    delegate! { b'"' => deserialize_bytes deserialize_byte_buf }
    delegate! {
        b'-' | b'0'..=b'9' => deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    serde::forward_to_deserialize_any! { char unit unit_struct tuple tuple_struct }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::List;
    use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
    use k8s_openapi::api::core::v1::ConfigMap;
    use k8s_openapi::api::policy::v1::PodDisruptionBudget;
    use serde_json::json;

    use super::*;

    #[test]
    fn times_are_clamped_and_other_strings_kept() {
        let late = "9999-12-31T23:59:59Z";
        let metadata =
            json!({"creationTimestamp": late, "managedFields": [{"time": "-001-12-31T23:00:00Z"}]});
        let list = json!({"metadata": {}, "items": [{"metadata": metadata, "data": {"a": late}, "binaryData": {"b": "YQ=="}}]});
        let map = from_slice::<List<ConfigMap>>(list.to_string().as_bytes()).unwrap().items.remove(0);
        let read = json!(map);
        assert_eq!(read["metadata"]["creationTimestamp"], "9999-12-30T22:00:00Z");
        assert_eq!(read["metadata"]["managedFields"][0]["time"], "0000-01-01T00:00:00Z");
        assert_eq!((&read["data"]["a"], &read["binaryData"]["b"]), (&json!(late), &json!("YQ==")));
        assert!(from_slice::<ConfigMap>(br#"{"data": {"a": 1}}"#).is_err());
    }

    #[test]
    fn nulls_are_zero_values() {
        let status =
            json!({"disruptedPods": {"a": null}, "conditions": [{"type": "T", "lastTransitionTime": null}]});
        let budget = json!(from_value::<PodDisruptionBudget>(&json!({"status": status})).unwrap());
        assert_eq!(budget["status"]["disruptedPods"]["a"], ZERO_TIME);
        assert_eq!(budget["status"]["conditions"][0]["lastTransitionTime"], ZERO_TIME);
        let spec = json!({"extra": {"a": null}, "groups": [null], "request": null});
        let request = json!(from_value::<CertificateSigningRequest>(&json!({"spec": spec})).unwrap());
        assert_eq!(
            (&request["spec"]["extra"], &request["spec"]["groups"]),
            (&json!({"a": []}), &json!([""]))
        );
    }

    #[test]
    fn own_types_accept_what_earlier_releases_accepted() {
        #[derive(Debug, Deserialize, PartialEq)]
        struct Port {
            name: String,
            number: u16,
        }
        for json in [
            &br#"["a", 80]"#[..],
            br#"{"name": "a", "number": 1, "number": 80}"#,
            br#"{"name": [], "number": 80, "name": "a"}"#,
            b"{\"name\": \"a\", \"number\": 80, \"skipped\": \"\xff\"}",
        ] {
            assert_eq!(from_slice::<Port>(json).unwrap(), Port { name: "a".into(), number: 80 });
        }
        for json in [&br#"["a"]"#[..], br#"["a", 80, 1]"#, b"[\"\xff\", 80]", b"[\"\\\xff\", 80]"] {
            assert!(from_slice::<Port>(json).is_err());
        }
    }

    #[test]
    fn own_types_may_have_the_names_of_upstream_types() {
        #[derive(Deserialize)]
        struct Time(Option<String>);
        assert_eq!(from_slice::<Time>(br#""noon""#).unwrap().0.as_deref(), Some("noon"));
        assert_eq!(from_slice::<Time>(b"null").unwrap().0, None);

        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Condition {
            #[serde(default)]
            last_transition_time: jiff::Timestamp,
        }
        for (json, time) in [("{}", "1970-01-01T00:00:00Z"), (r#"{"lastTransitionTime": null}"#, ZERO_TIME)] {
            assert_eq!(
                from_slice::<Condition>(json.as_bytes()).unwrap().last_transition_time.to_string(),
                time
            );
        }
    }

    #[test]
    fn a_visitor_may_accept_more_than_it_asks_for() {
        for json in ["1", "true", r#""a""#, "[1]", r#"{"a": 1}"#] {
            let decoder = || Decoder::new(json.as_bytes(), Times::Verbatim).unwrap();
            decoder().deserialize_bool(IgnoredAny).unwrap();
            decoder().deserialize_u64(IgnoredAny).unwrap();
            decoder().deserialize_string(IgnoredAny).unwrap();
            decoder().deserialize_seq(IgnoredAny).unwrap();
            decoder().deserialize_map(IgnoredAny).unwrap();
        }
    }

    #[test]
    fn it_agrees_with_serde_json_also_on_damaged_text() {
        #[derive(Debug, Deserialize, PartialEq)]
        enum Mode {
            Off,
            Ports(u16, u16),
        }
        #[derive(Debug, Deserialize, PartialEq)]
        struct Own {
            modes: std::collections::BTreeMap<i32, Mode>,
            pair: (char, f64),
            metadata: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta>,
            #[serde(flatten)]
            rest: Value,
        }
        let text = r#" {"modes": {"-1": "Off", "2": {"Ports": [1, 2]}}, "pair": ["é", -1.5e3], "metadata": {"a": [{}]},
            "k\u0065y": [true, false, null, 18446744073709551615, "\"\n\ud83d\ude00", [], {}, "LONG"]} "#;
        let text = text.replace("LONG", &"é".repeat(70)).into_bytes();
        assert_eq!(from_slice::<Own>(&text).unwrap(), serde_json::from_slice(&text).unwrap());
        for at in 0..text.len() {
            for replacement in ["", ",", ":", "\"", "\\", "]", "}", "0", "\n", "x"] {
                let damaged = [&text[..at], replacement.as_bytes(), &text[at + 1..]].concat();
                for json in [&damaged, &text[..at]] {
                    let shown = String::from_utf8_lossy(json);
                    assert_eq!(from_slice::<Value>(json).ok(), serde_json::from_slice(json).ok(), "{shown}");
                    assert_eq!(from_slice::<Own>(json).ok(), serde_json::from_slice(json).ok(), "{shown}");
                }
            }
        }
        for depth in [127, 128, 100_000] {
            let nested = ["[".repeat(depth), "]".repeat(depth)].concat();
            assert_eq!(from_slice::<Value>(nested.as_bytes()).is_ok(), depth == 127);
        }
        let json = b"{\n\"data\": {\"a\": 1}}";
        let errors = [from_slice::<ConfigMap>(json), serde_json::from_slice(json)]
            .map(|result| result.unwrap_err().to_string());
        assert_eq!(errors[0], errors[1]);
    }

    /// Test threads have the stack of a daemon's.
    #[test]
    fn the_deepest_schema_fits_the_stack() {
        use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
        let schema = (1..crate::limits::MAX_DEPTH).fold(json!({}), |inner, _| json!({"items": inner}));
        let mut pruned = schema.clone();
        crate::decode::prune(
            &mut pruned,
            &crate::schema::named("apiextensions.v1", "JSONSchemaProps").unwrap(),
        )
        .unwrap();
        assert_eq!(crate::yaml::from_str::<Value>(&crate::yaml::print(&pruned)).unwrap(), schema);
        from_slice::<JSONSchemaProps>(schema.to_string().as_bytes()).unwrap();
    }
}
