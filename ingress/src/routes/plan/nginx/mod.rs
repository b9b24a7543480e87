//! Translates ingress-nginx's annotations (its `internal/ingress/annotations`) into a [`Policy`].

mod access;
mod backend;
mod canary;
mod client_auth;
mod redirects;
mod responses;

use std::sync::Arc;

use annotations::class::has_nginx_defaults;
use annotations::snippet::{self, Context};
use annotations::values::{boolean, can_change, items, local_name, one_of, typed};
use annotations::{Annotated, get, is_canary};
use client::Key;
use http::HeaderName;

pub(super) use self::canary::CanarySettings;
pub(super) use self::client_auth::CLIENT_AUTH_ANNOTATIONS;
pub(super) use self::redirects::{HostSettings, aliases, www_twin};
use super::BuildCache;
use super::backends::Transport;
use super::patterns::RouteCost;
use crate::routes::cluster::Cluster;
use crate::routes::objects::referenced::{ALL_KEYS, Content, Referent};
use crate::table::{Anchoring, Block, Policy, Template};

/// The most entries of a ConfigMap of headers.
const MAX_HEADERS: usize = 64;

/// What the annotations of one Ingress ask for.
#[derive(Default)]
pub(super) struct Settings {
    /// Without the parts that depend on the path.
    pub policy: Policy,
    pub transport: Transport,
    pub hosts: HostSettings,
    pub canary: Option<CanarySettings>,
    /// Whether any annotation was translated.
    pub is_annotated: bool,
    /// Invalid values for which a default is safe.
    pub defaulted: Vec<String>,
    /// Invalid values without which the Ingress must not be served.
    pub errors: Vec<String>,
}

/// Reads the annotations of one Ingress. Every error starts with an annotation's name.
pub(super) struct Translator<'a> {
    pub cluster: &'a Cluster,
    pub cache: &'a mut BuildCache,
    pub key: &'a Key,
    pub metadata: &'a Annotated,
    /// The IngressClass's annotations.
    pub class: &'a Annotated,
    /// Whether an Ingress of this namespace has a rule for a host.
    pub is_local_host: &'a dyn Fn(&str) -> bool,
    pub settings: Settings,
}

type Step<'a> = fn(&mut Translator<'a>) -> Result<(), String>;

impl BuildCache {
    /// Translates a snippet. Its regular expressions count towards the namespace's budget.
    pub(super) fn snippet(&mut self, text: &str, context: Context, namespace: &str) -> Result<Block, String> {
        let mut cost = RouteCost::default();
        let mut compile =
            |text: &str| self.patterns.get(&from_pcre(text), Anchoring::Anywhere, namespace, &mut cost).ok();
        snippet::parse(text, context, &mut compile).map(|(block, _)| block)
    }
}

/// Keeps the characters literal that only the regex crate takes for operators: `\<` and `\>`, and `&&` and `~~` in a
/// class.
pub(super) fn from_pcre(expression: &str) -> String {
    let mut text = String::with_capacity(expression.len());
    let mut characters = expression.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(literal @ ('<' | '>')) => text.push(literal),
                escaped => text.extend(std::iter::once('\\').chain(escaped)),
            },
            '&' | '~' if text.ends_with(character) => text.extend(['\\', character]),
            _ => text.push(character),
        }
    }
    text
}

impl<'a> Translator<'a> {
    pub(super) fn translate(mut self) -> Settings {
        let steps: &[Step<'a>] = match is_canary(self.metadata) {
            true => &[Self::canary, Self::affinity],
            false => &[
                Self::canary,
                Self::address_lists,
                Self::basic_auth,
                Self::forward_auth,
                Self::rate_limits,
                Self::cors,
                Self::rewrites,
                Self::redirects,
                Self::transport,
                Self::passthrough,
                Self::error_pages,
                Self::response_changes,
                Self::configuration_snippet,
                Self::limits,
                Self::affinity,
            ],
        };
        for step in steps {
            let error = step(&mut self).err();
            self.settings.errors.extend(error);
        }
        self.settings
    }

    /// Whether the Ingress's class and `--all-nginx-defaults` ask for all of ingress-nginx's defaults.
    fn has_all_defaults(&self) -> bool {
        self.cache.settings.all_nginx_defaults && has_nginx_defaults(self.class)
    }

    fn text(&mut self, name: &'static str) -> Option<&'a str> {
        get(self.metadata, name).inspect(|_| self.settings.is_annotated = true)
    }

    fn parse<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        self.text(name).map(parse).transpose().map_err(|error| format!("{name}: {error}"))
    }

    /// Parses an annotation whose invalid value is reported and treated as absent.
    fn parse_or_default<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        self.parse(name, parse).map_err(|error| self.settings.defaulted.push(error)).ok()?
    }

    fn template(&mut self, name: &'static str) -> Result<Option<Template>, String> {
        self.parse(name, Template::parse)
    }

    fn snippet(&mut self, name: &'static str, context: Context) -> Result<Option<Block>, String> {
        let block = self.text(name).map(|text| self.cache.snippet(text, context, &self.key.namespace));
        block.transpose().map_err(|error| format!("{name}: {error}"))
    }

    fn configuration_snippet(&mut self) -> Result<(), String> {
        self.settings.policy.snippets.path =
            self.snippet("configuration-snippet", Context::Path)?.map(Arc::new);
        Ok(())
    }

    /// The Secret or ConfigMap that an annotation names as `NAME` or `NAMESPACE/NAME`.
    fn referent(
        &mut self,
        name: &'static str,
        kind: fn(Key) -> Referent,
        keys: &[&'static str],
    ) -> Result<Option<&'a Content>, String> {
        let own = &*self.key.namespace;
        let Some(object) = self.parse(name, |text| local_name(text, own))? else { return Ok(None) };
        let content = self.cache.references.get(self.cluster, own, kind(Key::new(own, object)), keys);
        content.map(Some).map_err(|error| format!("{name}: {error}"))
    }

    /// The headers in the ConfigMap that an annotation names.
    fn header_map<T>(
        &mut self,
        name: &'static str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Vec<(HeaderName, T)>, String> {
        let Some(content) = self.referent(name, Referent::ConfigMap, &[ALL_KEYS])? else {
            return Ok(Vec::new());
        };
        if content.data.len() > MAX_HEADERS {
            return Err(format!("{name}: may have at most {MAX_HEADERS} headers"));
        }
        let header = |(key, value): (&String, &Vec<u8>)| {
            let header =
                key.parse().ok().filter(can_change).ok_or_else(|| format!("{name}: {key} cannot be set"))?;
            let value = parse(String::from_utf8_lossy(value).trim());
            Ok((header, value.map_err(|error| format!("{name}: {key}: {error}"))?))
        };
        content.data.iter().map(header).collect()
    }
}
