//! Translates ingress-nginx's annotations (its `internal/ingress/annotations`) into a [`Policy`].

mod access;
mod backend;
mod canary;
mod redirects;

use std::collections::BTreeSet;
use std::str::FromStr;

use client::Key;

pub(super) use self::backend::cookie_field;
pub(super) use self::canary::{CanarySettings, is_canary};
pub(super) use self::redirects::{HostSettings, MAX_ALIASES, aliases, www_twin};
use super::BuildCache;
use super::backends::Transport;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::Annotated;
use crate::routes::objects::referenced::{Content, Referent};
use crate::table::{Policy, Template};

pub(super) const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// What the annotations of one Ingress ask for.
#[derive(Default)]
pub(super) struct Settings {
    /// Without the parts that depend on the path.
    pub policy: Policy,
    pub transport: Transport,
    pub hosts: HostSettings,
    pub canary: Option<CanarySettings>,
    /// The names, without the prefix, of the annotations that took effect or have a message below.
    pub read: BTreeSet<&'static str>,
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
    /// Whether an Ingress of this namespace has a rule for a host.
    pub is_local_host: &'a dyn Fn(&str) -> bool,
    pub settings: Settings,
}

type Step<'a> = fn(&mut Translator<'a>) -> Result<(), String>;

/// The value of an annotation. As in ingress-nginx, an empty one counts as absent.
pub(super) fn get<'a>(metadata: &'a Annotated, name: &str) -> Option<&'a str> {
    if metadata.annotations.is_empty() {
        return None;
    }
    metadata.get(&[PREFIX, name].concat()).map(str::trim).filter(|value| !value.is_empty())
}

pub(super) fn is_true(metadata: &Annotated, name: &str) -> bool {
    get(metadata, name).is_some_and(|value| boolean(value) == Ok(true))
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
                Self::fallback,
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

    fn text(&mut self, name: &'static str) -> Option<&'a str> {
        get(self.metadata, name).inspect(|_| _ = self.settings.read.insert(name))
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

    /// The Secret that an annotation names as `NAME` or `NAMESPACE/NAME`.
    fn secret(&mut self, name: &'static str, keys: &[&'static str]) -> Result<Option<&'a Content>, String> {
        let (Some(text), own) = (self.text(name), &*self.key.namespace) else { return Ok(None) };
        let content = match text.split_once('/').unwrap_or((own, text)) {
            (namespace, secret) if namespace == own => {
                self.cache.references.get(self.cluster, own, Referent::Secret(Key::new(own, secret)), keys)
            }
            _ => Err("the Secret must be in the Ingress's namespace".to_owned()),
        };
        content.map(Some).map_err(|error| format!("{name}: {error}"))
    }
}

/// Accepts what Go's `strconv.ParseBool` does, and nginx's `on` and `off`.
pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" | "on" => Ok(true),
        "false" | "f" | "0" | "off" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// A parser that accepts these words in any case, and returns them as they are written here.
fn one_of(words: &'static [&'static str]) -> impl Fn(&str) -> Result<&'static str, String> {
    move |text| {
        let word = words.iter().find(|word| word.eq_ignore_ascii_case(text));
        word.copied().ok_or_else(|| format!("must be {}", words.join(" or ")))
    }
}

fn typed<T: FromStr<Err: ToString>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// The items of a comma-separated list.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Request headers from constant names and templates.
pub(super) fn headers(all: &[(&'static str, &'static str)]) -> Vec<(http::HeaderName, Template)> {
    let parse = |text| Template::parse(text).expect("the template is a valid constant");
    all.iter().map(|(name, text)| (http::HeaderName::from_static(name), parse(text))).collect()
}
