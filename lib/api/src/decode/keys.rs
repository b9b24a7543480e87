//! Deserializers for struct field names and map keys.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, Visitor};

use crate::schema::{Field, Struct};

/// Looks up a field name, allocating only for an unknown one.
pub(super) struct NameSeed<'a>(pub(super) &'a Struct);

pub(super) enum Name<'a> {
    Known(usize, &'a Field),
    Unknown(String),
}

impl<'de, 'a> DeserializeSeed<'de> for NameSeed<'a> {
    type Value = Name<'a>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Name<'a>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for NameSeed<'a> {
    type Value = Name<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Name<'a>, E> {
        Ok(match self.0.find(name) {
            Some((at, field)) => Name::Known(at, field),
            None => Name::Unknown(name.to_owned()),
        })
    }
}

/// Reads a map key. YAML allows booleans and numbers as keys.
pub(super) struct KeySeed;

pub(super) struct Key(pub(super) String);

impl<'de> DeserializeSeed<'de> for KeySeed {
    type Value = Key;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Key, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for KeySeed {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Key, E> {
        Ok(Key(key.to_owned()))
    }

    fn visit_string<E: Error>(self, key: String) -> Result<Key, E> {
        Ok(Key(key))
    }

    fn visit_bool<E: Error>(self, key: bool) -> Result<Key, E> {
        Ok(Key(key.to_string()))
    }

    fn visit_i64<E: Error>(self, key: i64) -> Result<Key, E> {
        Ok(Key(key.to_string()))
    }

    fn visit_u64<E: Error>(self, key: u64) -> Result<Key, E> {
        Ok(Key(key.to_string()))
    }

    fn visit_f64<E: Error>(self, key: f64) -> Result<Key, E> {
        Ok(Key(key.to_string()))
    }
}
