//! Keeps other namespaces from responding to an `auth-url` at a host that they share with its Ingress.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use annotations::values::split_url;

use super::context::IngressContext;
use super::{Classes, Ingresses};
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::PathType;
use crate::routes::plan::{Scope, Settings, isolation};

/// The longest path of a rule that is compared with an `auth-url`, which bounds a lookup.
const MAX_PATH_BYTES: usize = 128;

/// The namespaces that have a rule, by its host, its path and whether that is exact. Empty without any `auth-url`.
#[derive(Default)]
pub(super) struct RuleNamespaces<'a>(HashMap<(&'a str, &'a str, bool), BTreeSet<&'a str>>);

impl<'a> RuleNamespaces<'a> {
    pub(super) fn of(cluster: &'a Cluster, scope: &'a Scope) -> Self {
        let mut all = Self::default();
        let ingresses = scope.select(None, &cluster.ingresses);
        if ingresses.iter().all(|(_, object)| annotations::get(&object.body.metadata, "auth-url").is_none()) {
            return all;
        }

        let classes = Classes::of(cluster);
        for (key, object) in ingresses.into_iter().filter(|(key, _)| !cluster.is_template(key)) {
            if classes.select(&object.body).is_none() || annotations::is_canary(&object.body.metadata) {
                continue;
            }
            let has_sign_in = annotations::get(&object.body.metadata, "auth-url").is_some();
            for (host, path) in object.body.paths().filter(|_| !has_sign_in) {
                let is_exact = path.path_type == PathType::Exact;
                let text = if is_exact { &*path.path } else { path.path.trim_end_matches('/') };
                all.0.entry((host, text, is_exact)).or_default().insert(&key.namespace);
            }
        }
        all
    }

    /// Whether `holds` for the namespaces of a rule that spells out `path` or a parent of it other than `/`.
    fn any(&self, host: &str, path: &str, holds: impl Fn(&BTreeSet<&str>) -> bool) -> bool {
        let parents = path.match_indices('/').skip(1).map(|(end, _)| (&path[..end], false));
        let candidates =
            parents.chain([(path, false), (path, true)]).take_while(|(path, _)| path.len() <= MAX_PATH_BYTES);
        candidates
            .filter(|(path, _)| !path.is_empty())
            .filter_map(|(path, is_exact)| self.0.get(&(host, path, is_exact)))
            .any(holds)
    }
}

impl<'a> Ingresses<'a> {
    /// Restricts a subrequest that the ingress routes itself, unless an administrator has named its service.
    pub(super) fn confine_sign_in(&mut self, settings: &Settings, context: &mut IngressContext<'a>) {
        let IngressContext { key, ingress, .. } = *context;
        let auth = context.settings.policy.access.forward.as_mut();
        let Some(auth) = auth.filter(|auth| auth.upstream.is_none() && auth.namespace.is_none()) else {
            return;
        };
        let auth = Arc::get_mut(auth).expect("no path has a copy of the policy yet");
        let Some(Ok((_, authority, target))) = annotations::get(&ingress.metadata, "auth-url").map(split_url)
        else {
            return;
        };

        let authority = authority.to_ascii_lowercase();
        let path = target.split('?').next().unwrap_or_default();
        let hosts = match authority.starts_with('$') {
            true => BTreeSet::from_iter(ingress.spec.rules.iter().map(|rule| &*rule.host)),
            false => BTreeSet::from([&*authority]),
        };
        let own = &*key.namespace;
        let rules = &self.rule_namespaces;
        let has_own_rule = hosts.iter().all(|host| rules.any(host, path, |all| all.contains(own)));
        let has_foreign_rule =
            hosts.iter().any(|host| rules.any(host, path, |all| all.iter().any(|other| *other != own)));

        // A rule for `/` may be a page that responds 200 to anything. So without a rule that is meant for the path,
        // the subrequest fails at another namespace's rule instead of passing over it.
        auth.is_confined = has_own_rule || settings.isolate_namespaces;
        auth.namespace = (has_own_rule && !path.contains('$')).then(|| own.into());

        if has_foreign_rule {
            let (reason, outcome) = match (&auth.namespace, auth.is_confined) {
                (Some(_), _) => ("RuleConflict", "only this namespace's rule is asked".to_owned()),
                (None, true) => ("InvalidAnnotation", "requests get 500".to_owned()),
                (None, false) => {
                    (isolation::REASON, format!("requests will get 500 with {}", isolation::FLAG))
                }
            };
            let message = format!(
                "auth-url: another namespace has a rule for this URL, and {outcome}; to use its service, write the \
                 host as SERVICE.NAMESPACE.svc"
            );
            self.warn(key, reason, message);
        }
    }
}
