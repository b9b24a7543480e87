//! Parses a request line into verb, resource and name (upstream's `RequestInfoFactory`).

use http::Method;

use super::query::decode;
use super::{Access, Query};

/// A parsed request line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    /// For authorization; its `path` is empty if the route is a resource.
    pub(crate) access: Access,
    /// What stands after the name and the subresource: the path for a proxy.
    pub(crate) rest: Option<String>,
    /// Whether this is a watch.
    pub(crate) is_watch: bool,
    /// Whether the name is part of the path, and not only of a field selector.
    pub(crate) on_object: bool,
}

impl RequestInfo {
    /// Parses a method, a path and a query.
    pub(crate) fn parse(method: &Method, path: &str, query: &Query) -> Self {
        let path = decode(path, false);
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        let found = match &parts[..] {
            ["api", version, rest @ ..] if !version.is_empty() => Some(("", *version, rest)),
            ["apis", group, version, rest @ ..] if !version.is_empty() => Some((*group, *version, rest)),
            _ => None,
        };
        match found {
            Some((group, version, rest)) if rest.iter().any(|part| !part.is_empty()) => {
                Self::resource(method, group, version, rest, query)
            }
            _ => {
                let verb = method.as_str().to_lowercase().into();
                Self { access: Access { verb, path, ..Access::default() }, ..Self::default() }
            }
        }
    }

    fn resource(method: &Method, group: &str, version: &str, parts: &[&str], query: &Query) -> Self {
        // Legacy paths begin with the verb.
        let old_verb = Some(parts[0]).filter(|verb| matches!(*verb, "watch" | "proxy") && parts.len() > 1);
        let parts = if old_verb.is_some() { &parts[1..] } else { parts };
        let (namespace, parts) = match parts {
            ["namespaces", namespace, "finalize" | "status", ..] | ["namespaces", namespace] => {
                (*namespace, parts)
            }
            ["namespaces", namespace, rest @ ..] if !rest[0].is_empty() => (*namespace, rest),
            ["namespaces", namespace, ..] => (*namespace, &parts[..2]),
            _ => ("", parts),
        };
        let part = |at: usize| parts.get(at).copied().unwrap_or_default().to_owned();
        let name = part(1);
        let on_object = !name.is_empty();
        let reads = matches!(method.as_str(), "GET" | "HEAD");
        let is_watch =
            old_verb == Some("watch") || (reads && !on_object && query.boolean("watch") == Some(true));
        let verb = match (method.as_str(), on_object) {
            _ if old_verb == Some("proxy") => "proxy",
            ("GET" | "HEAD", _) if is_watch => "watch",
            ("GET" | "HEAD", false) => "list",
            ("GET" | "HEAD", true) => "get",
            ("POST", _) => "create",
            ("PUT", _) => "update",
            ("PATCH", _) => "patch",
            ("DELETE", false) => "deletecollection",
            ("DELETE", true) => "delete",
            _ => "",
        };
        let fields = query.text("fieldSelector");
        Self {
            access: Access {
                verb: verb.into(),
                path: String::new(),
                is_non_resource: false,
                group: group.to_owned(),
                version: version.to_owned(),
                resource: part(0),
                subresource: part(2),
                namespace: namespace.to_owned(),
                name: if !on_object && matches!(verb, "list" | "watch") && !fields.is_empty() {
                    query.selected_name()
                } else {
                    name
                },
                fields: query.selector("fieldSelector", verb),
                labels: query.selector("labelSelector", verb),
            },
            rest: (parts.len() > 3).then(|| format!("/{}", parts[3..].join("/"))),
            is_watch,
            on_object,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(method: &Method, url: &str) -> RequestInfo {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        RequestInfo::parse(method, path, &Query::parse(query))
    }

    #[test]
    fn paths_are_parsed_as_upstream_does() {
        for (method, url, expected) in [
            (Method::GET, "/api/v1/pods", "list ''/v1 pods '' ns='' name=''"),
            (Method::GET, "/api/v1/pods?watch=1", "watch ''/v1 pods '' ns='' name=''"),
            (
                Method::GET,
                "/api/v1/nodes?fieldSelector=metadata.name%3Dn1",
                "list ''/v1 nodes '' ns='' name='n1'",
            ),
            (Method::GET, "/api/v1/namespaces/a", "get ''/v1 namespaces '' ns='a' name='a'"),
            (
                Method::PUT,
                "/api/v1/namespaces/a/finalize",
                "update ''/v1 namespaces 'finalize' ns='a' name='a'",
            ),
            (Method::GET, "/api/v1/namespaces/a/pods/p/log", "get ''/v1 pods 'log' ns='a' name='p'"),
            (
                Method::DELETE,
                "/apis/apps/v1/namespaces/a/deployments",
                "deletecollection 'apps'/v1 deployments '' ns='a' name=''",
            ),
            (
                Method::DELETE,
                "/api/v1/nodes?fieldSelector=metadata.name%3Dn1",
                "deletecollection ''/v1 nodes '' ns='' name=''",
            ),
            (Method::GET, "/api/v1/watch/namespaces/a/pods", "watch ''/v1 pods '' ns='a' name=''"),
            (Method::GET, "/api/v1/proxy/namespaces/a/pods/p", "proxy ''/v1 pods '' ns='a' name='p'"),
        ] {
            let Access { verb, group, version, resource, subresource, namespace, name, .. } =
                route(&method, url).access;
            let shown = format!(
                "{verb} '{group}'/{version} {resource} '{subresource}' ns='{namespace}' name='{name}'"
            );
            assert_eq!(shown, expected, "{url}");
        }
        for url in ["/", "/healthz", "/api", "/api/v1", "/api/v1/", "/apis/apps", "/apis/apps/v1"] {
            assert!(!route(&Method::GET, url).access.is_resource(), "{url}");
        }
        let proxy = route(&Method::GET, "/api/v1/namespaces/a/services/s:80/proxy/x/y");
        assert_eq!(proxy.rest.as_deref(), Some("/x/y"));
    }
}
