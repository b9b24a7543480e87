//! One shared copy of each value that many objects repeat, such as the labels of a ReplicaSet's pods.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The table is swept once it has this many entries, and then whenever it has doubled.
const SWEEP_FROM: usize = 64;

/// Values by the text that they were made from. A value lives as long as somebody holds it, and the table
/// is at most twice as large as the values that were held at its last sweep.
pub struct Interner<T: ?Sized>(Mutex<Option<Table<T>>>);

struct Table<T: ?Sized> {
    values: HashMap<Box<str>, Weak<T>>,
    sweep_at: usize,
}

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: ?Sized> std::fmt::Debug for Interner<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interner").finish_non_exhaustive()
    }
}

impl<T: ?Sized> Interner<T> {
    /// An empty table; it may be a `static`.
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// The value for `text`. `make` is called if nobody holds one, and may use this interner itself.
    pub fn get_or_try<E>(&self, text: &str, make: impl FnOnce() -> Result<Arc<T>, E>) -> Result<Arc<T>, E> {
        let known = self.0.lock().as_ref().and_then(|table| table.values.get(text)?.upgrade());
        if let Some(known) = known {
            return Ok(known);
        }
        let value = make()?;
        let mut table = self.0.lock();
        let table = table.get_or_insert_with(|| Table { values: HashMap::new(), sweep_at: SWEEP_FROM });
        if table.values.len() >= table.sweep_at {
            table.values.retain(|_, value| value.strong_count() > 0);
            table.sweep_at = (table.values.len() * 2).max(SWEEP_FROM);
        }
        table.values.insert(text.into(), Arc::downgrade(&value));
        Ok(value)
    }

    /// The value that the JSON text `json` decodes to. It is decoded only if nobody holds that value.
    pub fn get_or_decode(&self, json: &str) -> serde_json::Result<Arc<T>>
    where
        Arc<T>: serde::de::DeserializeOwned,
    {
        self.get_or_try(json, || api::decode::from_slice(json.as_bytes()))
    }
}

impl Interner<str> {
    /// The shared copy of `text`.
    pub fn intern(&self, text: &str) -> Arc<str> {
        let Ok(shared) = self.get_or_try(text, || Ok::<_, Infallible>(text.into()));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_values_are_shared_and_the_rest_is_forgotten() {
        let texts = Interner::<str>::new();
        let held = texts.intern("held");
        for number in 0..10 * SWEEP_FROM {
            assert_eq!(*texts.intern(&number.to_string()), number.to_string());
        }
        assert!(Arc::ptr_eq(&held, &texts.intern("held")));
        assert!(texts.0.lock().as_ref().unwrap().values.len() <= SWEEP_FROM);
    }
}
