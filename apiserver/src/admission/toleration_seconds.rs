//! `DefaultTolerationSeconds`: pods tolerate a not-ready or unreachable node for five minutes by default.

use api::json::{JsonExt, list};
use serde_json::{Value, json};

use super::{Attributes, Context, Outcome, Plugin};
use crate::settings::AuthorizationArgs;

/// The taints' keys, and the seconds for each.
pub(super) struct DefaultTolerationSeconds([(&'static str, i64); 2]);

impl DefaultTolerationSeconds {
    pub(super) fn new(flags: &AuthorizationArgs) -> Self {
        Self([
            ("node.kubernetes.io/not-ready", flags.default_not_ready_toleration_seconds),
            ("node.kubernetes.io/unreachable", flags.default_unreachable_toleration_seconds),
        ])
    }
}

impl Plugin for DefaultTolerationSeconds {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is("", "pods") && attributes.writes()
    }

    async fn mutate(&self, _context: &Context, _attributes: &Attributes<'_>, pod: &mut Value) -> Outcome {
        let spec = &mut pod["spec"];
        for (key, seconds) in self.0 {
            let covers = |toleration: &Value| {
                matches!(toleration["effect"].str(), "" | "NoExecute")
                    && [key, ""].contains(&toleration["key"].str())
            };
            if !spec["tolerations"].items().iter().any(covers) {
                let toleration = json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
                list(spec, "tolerations").push(toleration);
            }
        }
        Ok(())
    }
}
