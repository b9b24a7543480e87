//! The annotations of an Ingress that takes a share of another's requests.

use std::sync::Arc;

use annotations::values::cookie_field;

use super::{Translator, boolean, get, typed};
use crate::table::{Anchoring, Canary, Value};

const SELECTORS: [&str; 3] = ["canary-weight", "canary-by-header", "canary-by-cookie"];

pub(crate) struct CanarySettings {
    pub selector: Arc<Canary>,
    /// The weights of the main backend and the canary.
    pub weights: [u32; 2],
}

impl Translator<'_> {
    pub(super) fn canary(&mut self) -> Result<(), String> {
        match self.parse("canary", boolean)? {
            Some(true) => {}
            None if SELECTORS.iter().any(|name| get(self.metadata, name).is_some()) => {
                return Err("canary: must be set beside the other canary annotations".to_owned());
            }
            _ => return Ok(()),
        }
        let total = self.parse("canary-weight-total", typed::<u32>)?.unwrap_or(0).max(100);
        let weight = self.parse("canary-weight", typed::<u32>)?.unwrap_or(0).min(total);
        let value = match (self.text("canary-by-header-value"), self.text("canary-by-header-pattern")) {
            (Some(value), _) => Some(Value::Exact(value.to_owned())),
            (None, Some(expression)) => {
                let pattern = self.cache.patterns.get(
                    expression,
                    Anchoring::Anywhere,
                    &self.key.namespace,
                    &mut Default::default(),
                );
                Some(Value::Regex(pattern.map_err(|error| format!("canary-by-header-pattern: {error}"))?))
            }
            (None, None) => None,
        };
        let selector = Arc::new(Canary {
            header: self.parse("canary-by-header", typed)?.map(|name| (name, value)),
            cookie: self.parse("canary-by-cookie", cookie_field)?.map(str::to_owned),
        });
        self.settings.canary = Some(CanarySettings { selector, weights: [total - weight, weight] });
        Ok(())
    }
}
