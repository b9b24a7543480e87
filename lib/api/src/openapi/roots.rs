//! The paths above the group versions: discovery, `/version` and the service account issuer's OIDC endpoints.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};

use super::components::Components;
use super::operations::{capitalize, group_name};
use super::paths::{MEDIA, read_only_path};
use crate::Resource;

/// A path that belongs to no resource.
pub(super) struct Root {
    /// The path, without leading and trailing slashes.
    pub(super) path: String,
    id: String,
    tag: String,
    description: &'static str,
    response: Response,
}

enum Response {
    Meta(&'static str),
    Version,
    /// A string with this media type.
    Text(&'static str),
}

/// The root paths of a server with these resources.
pub(super) fn roots(resources: &[Arc<Resource>]) -> Vec<Root> {
    let fixed = [
        ("api", "getCoreAPIVersions", "core", "get available API versions", Response::Meta("APIVersions")),
        ("apis", "getAPIVersions", "apis", "get available API versions", Response::Meta("APIGroupList")),
        ("version", "getCodeVersion", "version", "get the version of this server", Response::Version),
        (
            "openid/v1/jwks",
            "getServiceAccountIssuerOpenIDKeyset",
            "openid",
            "get the public keys that verify service account tokens",
            Response::Text("application/jwk-set+json"),
        ),
        (
            ".well-known/openid-configuration",
            "getServiceAccountIssuerOpenIDConfiguration",
            "WellKnown",
            "get the OpenID Connect discovery document of the service account issuer",
            Response::Text("application/json"),
        ),
    ];
    let fixed = fixed.into_iter().map(|(path, id, tag, description, response)| {
        let [path, id, tag] = [path, id, tag].map(str::to_owned);
        Root { path, id, tag, description, response }
    });
    let builtin = resources.iter().filter(|resource| resource.schema.source.is_none());
    let groups: BTreeSet<_> =
        builtin.map(|resource| &resource.group).filter(|group| !group.is_empty()).collect();
    let groups = groups.into_iter().map(|group| Root {
        path: format!("apis/{group}"),
        id: format!("get{}APIGroup", capitalize(&group_name(group))),
        tag: group_name(group),
        description: "get information of a group",
        response: Response::Meta("APIGroup"),
    });
    fixed.chain(groups).collect()
}

impl Root {
    pub(super) fn render(&self, components: &mut Components) -> Value {
        let (response, media) = match &self.response {
            Response::Meta(name) => (components.meta(name), &MEDIA[..]),
            Response::Version => (components.version(), &MEDIA[..1]),
            Response::Text(media) => (json!({"type": "string"}), std::slice::from_ref(media)),
        };
        let mut item = read_only_path(
            &self.id,
            &self.tag,
            self.description,
            &response,
            media,
            components.spec_version(),
        );
        if let (Response::Text(_), Some(operation)) = (&self.response, item["get"].as_object_mut()) {
            operation.remove("consumes");
        }
        item
    }
}
