//! API servers behind this one: an APIService that names a Service hands a group version over to it.
//!
//! Each server follows the APIServices, sees for itself which of those servers answer ([`available`]),
//! learns what they serve ([`documents`]), and passes on requests for it ([`forward`]).

mod available;
mod documents;
mod follow;
mod forward;

pub(crate) use documents::{merge_v2, merge_v3};
pub(crate) use follow::run;
pub(crate) use forward::forward;

use std::sync::Arc;

use process::Reloading;
use rustls::ClientConfig;
use serde_json::{Value, json};

use self::documents::Documents;
use crate::auth::Access;
use crate::served::Served;

/// A group version that another server serves.
#[derive(Clone, Debug)]
pub(crate) struct Delegate {
    /// Empty for the core group.
    pub(crate) group: String,
    pub(crate) version: String,
    /// Of the group among all groups, and of the version in its group: the highest is named first.
    pub(crate) priorities: (i32, i32),
    /// Namespace, name and port of the service.
    service: (String, String, u16),
    tls: Reloading<Arc<ClientConfig>>,
    /// Whether it answered lately.
    is_available: bool,
    /// What it said of itself when it last answered.
    documents: Arc<Documents>,
}

impl Delegate {
    /// As in paths and OpenAPI: `apis/GROUP/VERSION`.
    pub(crate) fn place(&self) -> String {
        match self.group.as_str() {
            "" => format!("api/{}", self.version),
            group => format!("apis/{group}/{}", self.version),
        }
    }

    /// Its part of the aggregated discovery document.
    pub(crate) fn discovery(&self) -> Value {
        let freshness = if self.is_available { "Current" } else { "Stale" };
        let mut version = json!({"version": self.version, "freshness": freshness});
        if !self.documents.resources.is_empty() {
            version["resources"] = self.documents.resources.clone().into();
        }
        version
    }

    /// Its OpenAPI v3 document, if it has one.
    pub(crate) fn openapi_v3(&self) -> Option<&[u8]> {
        self.documents.v3.as_deref()
    }

    /// Whether clients would read the same of both.
    pub(crate) fn reads_as(&self, other: &Self) -> bool {
        let shape = |one: &Self| (one.place(), one.priorities, one.is_available);
        shape(self) == shape(other) && self.documents == other.documents
    }
}

/// The server that a request is for, unless it is this one.
pub(crate) fn responsible(served: &Served, access: &Access) -> Option<Arc<Delegate>> {
    let delegates = served.delegates();
    if delegates.is_empty() {
        return None;
    }
    let parts: Vec<&str> = access.path.split('/').skip(1).collect();
    let (group, version) = match &parts[..] {
        _ if access.is_resource() => (access.group.as_str(), access.version.as_str()),
        ["api", version, ..] => ("", *version),
        ["apis", group, version, ..] => (*group, *version),
        _ => return None,
    };
    delegates.iter().find(|one| one.group == group && one.version == version).cloned()
}
