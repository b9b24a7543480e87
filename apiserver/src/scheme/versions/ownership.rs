//! Gives the field manager the versions of a kind (upstream's `versionConverter`).

use std::sync::Arc;

use api::apply::{Converted, Converter};
use api::json::JsonExt;
use api::{Resource, Schema};
use serde_json::Value;

use crate::offload;
use crate::scheme::{Crd, Scheme};

/// The versions in which an object's field managers may have written it.
pub(crate) struct OwnerVersions<'a> {
    scheme: &'a Scheme,
    resource: &'a Arc<Resource>,
    crd: Option<Arc<Crd>>,
    /// The approximate size of the object, which each conversion is charged.
    bytes: usize,
}

impl<'a> OwnerVersions<'a> {
    pub(crate) fn new(scheme: &'a Scheme, resource: &'a Arc<Resource>, bytes: usize) -> Self {
        Self { scheme, resource, crd: scheme.crd(resource), bytes }
    }

    fn find(&self, api_version: &str) -> Option<&Arc<Resource>> {
        let kind = self.resource.builtin_kind();
        match &self.crd {
            Some(crd) => crd.version(api_version),
            None => {
                api::builtin().iter().find(|other| other.kind == kind && other.api_version() == api_version)
            }
        }
    }
}

impl Converter for OwnerVersions<'_> {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        self.find(api_version).map(|version| &*version.schema)
    }

    fn convert<'a>(&'a self, object: Value, api_version: &'a str) -> Converted<'a> {
        let from = self.find(object["apiVersion"].str()).unwrap_or(self.resource);
        let to = self.find(api_version).unwrap_or(self.resource);
        Box::pin(async move {
            offload::charge(self.bytes).await;
            super::convert(self.scheme, from, to, object).await.map_err(|error| error.to_string())
        })
    }
}
