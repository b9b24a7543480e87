//! The transport-independent form of a request.

mod access;
mod info;
pub(crate) mod query;
mod user;
mod warnings;

pub(crate) use access::Access;
pub(crate) use info::RequestInfo;
pub(crate) use query::Query;
pub(crate) use user::User;
pub(crate) use warnings::Warnings;

use std::sync::Arc;

use api::Resource;
use api::decode::{Blanks, FieldValidation};
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use parking_lot::Mutex;
use serde_json::Value;

/// The verb of a resource request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    /// Parses an RBAC verb.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        use Verb::{Create, Delete, DeleteCollection, Get, List, Patch, Update, Watch};
        [Get, List, Watch, Create, Update, Patch, Delete, DeleteCollection]
            .into_iter()
            .find(|verb| verb.name() == name)
    }

    /// The verb's name in RBAC rules.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
        }
    }
}

/// The options of a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) dry_run: bool,
    pub(crate) field_manager: String,
    pub(crate) field_validation: FieldValidation,
    /// With server-side apply: take over fields that others own.
    pub(crate) force: Option<bool>,
    /// The options of a delete; empty for other verbs.
    pub(crate) delete: DeleteOptions,
    /// A delete by the CRD finalizer. It skips admission, whose webhooks may be gone already.
    pub(crate) is_crd_cleanup: bool,
}

/// An authenticated request on a resource.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) resource: Arc<Resource>,
    /// Empty for cluster scope or all namespaces.
    pub(crate) namespace: String,
    /// Empty for the collection.
    pub(crate) name: String,
    /// Empty for the object itself.
    pub(crate) subresource: String,
    pub(crate) user: Arc<User>,
    pub(crate) query: Query,
    /// Whether reads of built-in kinds return the storage version, from which tables and metadata are made.
    pub(crate) as_stored: bool,
    /// Whether a list or a watch sends only metadata, and so needs no elided data.
    pub(crate) is_metadata_only: bool,
    pub(crate) options: Options,
    /// The media type of the body, without parameters.
    pub(crate) content_type: String,
    pub(crate) body: Bytes,
    /// The explicitly empty fields of the decoded body. Each attempt of a patch sets them again.
    pub(crate) blanks: Mutex<Blanks>,
    pub(crate) warnings: Warnings,
}

impl Request {
    /// A loopback request by the server itself, with a JSON body.
    pub(crate) fn loopback(
        verb: Verb,
        resource: &Arc<Resource>,
        namespace: &str,
        name: &str,
        body: &Value,
    ) -> Self {
        Self {
            verb,
            resource: resource.clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            subresource: String::new(),
            user: Arc::new(User::system()),
            query: Query::default(),
            as_stored: false,
            is_metadata_only: false,
            options: Options { field_manager: "kube-apiserver".to_owned(), ..Options::default() },
            content_type: "application/json".to_owned(),
            body: body.to_string().into(),
            blanks: Default::default(),
            warnings: Warnings::default(),
        }
    }

    /// Whether the body has no labels.
    pub(crate) fn has_no_labels(&self) -> bool {
        self.blanks.lock().has_labels()
    }

    /// Runs `check` on the object with its explicitly empty fields restored.
    pub(crate) fn check<T>(&self, object: &mut Value, check: impl FnOnce(&Value) -> T) -> T {
        self.blanks.lock().within(object, check)
    }

    /// A delete of one object, with this request's subresource, user and options.
    pub(crate) fn for_object(&self, name: &str) -> Self {
        Self {
            subresource: self.subresource.clone(),
            user: self.user.clone(),
            as_stored: self.as_stored,
            options: self.options.clone(),
            content_type: String::new(),
            body: Bytes::new(),
            ..Self::loopback(Verb::Delete, &self.resource, &self.namespace, name, &Value::Null)
        }
    }
}
