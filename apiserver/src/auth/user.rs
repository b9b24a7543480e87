//! The caller of a request.

use std::collections::BTreeMap;

/// Who calls, as authentication (or impersonation) found out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) groups: Vec<String>,
    pub(crate) extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// The server itself.
    pub(crate) fn system() -> Self {
        Self {
            name: "system:apiserver".to_owned(),
            groups: vec!["system:masters".to_owned()],
            ..Self::default()
        }
    }

    /// Whether the user is in the group.
    pub(crate) fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// The node of the pod whose service account calls.
    pub(super) fn associated_node(&self) -> Option<&str> {
        match self.extra.get("authentication.kubernetes.io/node-name")?.as_slice() {
            [node] if self.name.starts_with("system:serviceaccount:") => Some(node),
            _ => None,
        }
    }

    /// The node's name if a kubelet calls (`system:node:NAME` in group `system:nodes`).
    pub(crate) fn node(&self) -> Option<&str> {
        self.name.strip_prefix("system:node:").filter(|_| self.is_in("system:nodes"))
    }
}
