//! Deserializes stored objects into Rust types, including values that the API allows and `k8s-openapi` rejects.
//!
//! A time past the end of `Timestamp` is clamped, and a null where the type has no `Option` is Go's zero value.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

use crate::time;

/// Go's zero time.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
/// The time fields that `k8s-openapi` requires and upstream writes as null, by struct.
const REQUIRED_TIMES: [(&str, &str); 2] =
    [("Condition", "lastTransitionTime"), ("EventSeries", "lastObservedTime")];

/// Deserializes JSON that an API server sent. Costs no more than `serde_json` unless that fails.
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).or_else(|error| match error.is_data() {
        true => serde_json::from_slice(json).and_then(|value| from_value(&value)).map_err(|_| error),
        false => Err(error),
    })
}

/// Deserializes an object that an API server stores.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    T::deserialize(Lenient(value))
}

struct Lenient<'a>(&'a Value);

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Lenient<'de> {
    fn entries(&self) -> impl Iterator<Item = (&'de str, Self)> + use<'de> {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), Lenient(value)))
    }
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Lenient))),
            Value::Object(_) => visitor.visit_map(MapDeserializer::new(self.entries())),
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match (name, self.0) {
            ("Time" | "MicroTime", Value::Null) => {
                visitor.visit_newtype_struct(ZERO_TIME.into_deserializer())
            }
            ("Time" | "MicroTime", Value::String(text)) => {
                let text = time::parse(text).map_or_else(|| text.clone(), |time| time.to_string());
                visitor.visit_newtype_struct(text.into_deserializer())
            }
            // The name by which `RawValue` asks for the text.
            _ if name.starts_with('$') => self.0.deserialize_newtype_struct(name, visitor),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_str("") } else { self.deserialize_any(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_seq(SeqDeserializer::new(std::iter::empty::<Self>())),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        static ZERO: std::sync::LazyLock<Value> = std::sync::LazyLock::new(|| ZERO_TIME.into());
        if !self.0.is_null() && !self.0.is_object() {
            return self.deserialize_any(visitor);
        }
        let missing = REQUIRED_TIMES
            .into_iter()
            .find(|(owner, field)| *owner == name && fields.contains(field) && self.0[*field].is_null())
            .map(|(_, field)| field);
        let entries = self.entries().filter(|(key, _)| Some(*key) != missing);
        visitor.visit_map(MapDeserializer::new(entries.chain(missing.map(|field| (field, Lenient(&ZERO))))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct tuple
        tuple_struct identifier
    }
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
