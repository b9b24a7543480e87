//! API servers behind this one: an APIService that names a Service hands a group version over to it.
//!
//! [`documents`] fetches what such a server serves, and [`proxy`] forwards requests to it.

mod documents;
mod proxy;

pub(crate) use documents::{Documents, learn, merge_v2, merge_v3};
pub(crate) use proxy::{ask, forward};

use std::sync::Arc;

use process::Reloading;
use rustls::ClientConfig;
use serde_json::{Value, json};

/// A group version that another server serves.
#[derive(Clone, Debug)]
pub(crate) struct Delegate {
    /// Empty for the core group.
    pub(crate) group: String,
    pub(crate) version: String,
    /// Of the group among all groups, and of the version in its group: the highest is named first.
    pub(crate) priorities: (i32, i32),
    /// Namespace, name and port of the service.
    pub(crate) service: (String, String, u16),
    /// Whether requests go to an endpoint rather than to the cluster IP.
    pub(crate) routes_to_endpoints: bool,
    pub(crate) tls: Reloading<Arc<ClientConfig>>,
    /// Whether it responded lately.
    pub(crate) is_available: bool,
    /// What it said of itself when it last responded.
    pub(crate) documents: Arc<Documents>,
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
