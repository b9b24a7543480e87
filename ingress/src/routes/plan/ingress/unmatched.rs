//! What an Ingress does with the requests that match none of its paths.

use std::collections::BTreeSet;

use annotations::paths::{HostPath, PathKind};
use http::StatusCode;

use super::context::{IngressContext, PathAction};
use super::{Ingresses, PathRoute};
use crate::routes::cluster::Cluster;
use crate::routes::plan::BuildCache;
use crate::table::{Target, Template};

impl<'a> Ingresses<'a> {
    /// Keeps a host's other paths from wider hosts. As in ingress-nginx, the annotations apply to their 404.
    pub(super) fn add_unmatched(&mut self, context: &IngressContext<'a>, hosts: &BTreeSet<&'a str>) {
        for host in hosts {
            if context.has_all_defaults && !host.is_empty()
                || self.servers.restricts(&context.key.namespace, host)
            {
                let status = context.blocked.unwrap_or(StatusCode::NOT_FOUND);
                self.unmatched.push((host, context.default_action(Target::Status(status))));
            }
        }
    }

    /// Warns of each exact `/` that gets its host's 404, as it does from ingress-nginx.
    pub(super) fn report_hidden_roots(&mut self) {
        let with_default = BTreeSet::from_iter(self.fallbacks.iter().map(|(host, _)| host.as_str()));
        let not_found = self.unmatched.iter().filter(|(host, _)| !with_default.contains(*host));
        let hidden = BTreeSet::from_iter(not_found.filter_map(|(host, action)| {
            self.locations.get(&(&*action.handler.rule.source.namespace, *host))?.hidden_root
        }));

        for index in hidden {
            let PathRoute { at, owner, .. } = self.paths[index];
            let message = format!(
                "host {:?}: beside use-regex or rewrite-target, the Exact path / gets 404, as in ingress-nginx; \
                 write /$ with the pathType ImplementationSpecific",
                at.host
            );
            self.warn(owner, "InvalidPath", message);
        }
    }

    /// nginx redirects `/app` to a location `/app/`.
    pub(super) fn add_slash_redirect(
        &mut self,
        context: &IngressContext<'a>,
        at: HostPath<'a>,
        written: &'a str,
    ) {
        if at.kind == PathKind::Prefix
            && let Some(path) = written.strip_suffix('/').filter(|path| !path.is_empty())
            && !self.indices.contains_key(&at)
            && let Some(action) = slash_redirect(context)
        {
            let at = HostPath::exact(at.host, path);
            self.slash_redirects.push(PathRoute { at, owner: context.key, pattern: None, action });
        }
    }

    pub(super) fn add_default_backend(
        &mut self,
        cluster: &Cluster,
        cache: &mut BuildCache,
        context: &IngressContext<'a>,
        hosts: &BTreeSet<&'a str>,
    ) {
        let IngressContext { key, ingress, .. } = *context;
        let Some(backend) = &ingress.spec.default_backend else { return };
        let target =
            context.target((cluster, cache), backend, &context.settings.transport, &mut self.warnings);
        let action = context.default_action(target);
        let named = hosts.iter().filter(|host| !host.is_empty());
        self.fallbacks.extend(named.map(|host| (host.to_string(), action.clone())));
        let has_hosts = ingress.spec.rules.iter().any(|rule| !rule.host.is_empty());
        // Any other host name would lead past a server's snippet, or its check of client certificates. That holds also
        // for a host that another namespace has taken, which `hosts` lacks.
        let is_confined = context.has_all_defaults
            || ingress.spec.rules.iter().any(|rule| self.servers.restricts(&key.namespace, &rule.host));
        match self.default {
            None if has_hosts && is_confined => {}
            None => self.default = Some((key, action)),
            Some((owner, _)) if !has_hosts => {
                self.warn(
                    key,
                    "RuleConflict",
                    format!("the default backend is that of the older Ingress {owner}"),
                );
            }
            Some(_) => {}
        }
    }
}

/// The redirect that adds a trailing slash, if the Ingress has all of ingress-nginx's defaults.
pub(super) fn slash_redirect(context: &IngressContext<'_>) -> Option<PathAction> {
    let location =
        context.has_all_defaults.then(|| Template::parse("$scheme://$http_host$uri/$is_args$args"));
    Some(context.redirect(StatusCode::MOVED_PERMANENTLY, location?.ok()?))
}
