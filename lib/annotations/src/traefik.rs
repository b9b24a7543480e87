//! Traefik's annotations of Ingresses and Services, which its `provider/kubernetes/ingress` reads.
//!
//! The entry points are those of k3s and of Traefik's chart: `web` is plain HTTP, and `websecure` is HTTPS.

use std::fmt;

use crate::metadata::Annotated;
use crate::support::{self, Effect};
use crate::values::{boolean, items};

const PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// The ingress's flag without which a [`Note`] closes nothing.
pub const FLAG: &str = "--enforce-traefik-annotations";

const NO_EFFECT: &str = "has no effect on the built-in ingress";
const NO_ENTRY_POINT: &str = "only web, without TLS, and websecure exist; name one of them, and keep a private site \
                              private with ingress-nginx's allowlist-source-range";

/// An annotation that lacks the effect that it has under Traefik. It quotes no value, so visitors may see it.
#[derive(Debug)]
pub struct Note<'a> {
    /// Whether serving without the annotation might let requests through that Traefik withholds.
    pub closes: bool,
    key: &'a str,
    reason: &'static str,
}

impl<'a> Note<'a> {
    /// The warning for a client that cannot know the ingress's flags.
    pub fn warning(&self) -> String {
        match self.closes {
            true => {
                format!("{self}; requests get 403 (in an upgraded cluster, only with the ingress's {FLAG})")
            }
            false => self.to_string(),
        }
    }

    fn harmless(key: &'a str, reason: &'static str) -> Self {
        Self { closes: false, key, reason }
    }

    fn closing(key: &'a str, reason: &'static str) -> Self {
        Self { closes: true, key, reason }
    }
}

impl fmt::Display for Note<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.key, self.reason)
    }
}

/// What the `router.*` annotations of one Ingress ask for.
#[derive(Debug, Default)]
pub struct Router<'a> {
    /// Whether Traefik serves the Ingress over plain HTTP.
    pub serves_http: bool,
    /// Whether Traefik serves the Ingress over HTTPS.
    pub serves_https: bool,
    /// `None` for Traefik's default, the length of the rule.
    pub priority: Option<i64>,
    /// Whether a middleware sees the requests first.
    pub has_middlewares: bool,
    /// Whether paths of the type ImplementationSpecific are regular expressions.
    pub has_regex_paths: bool,
    /// Without the annotations that close an Ingress in every cluster, which [`review`](crate::review()) finds.
    pub notes: Vec<Note<'a>>,
}

impl<'a> Router<'a> {
    /// `has_untyped_paths` is whether a path has the type ImplementationSpecific.
    pub fn of(metadata: &'a Annotated, has_untyped_paths: bool) -> Self {
        let mut router = Self { serves_http: true, serves_https: true, ..Self::default() };
        let mut entry_points = None;
        let mut tls = None;

        for (key, name, value) in section(metadata, "router.") {
            if name.starts_with("tls.") {
                tls.get_or_insert(true);
            }
            match &*name {
                "tls" if value.is_empty() || value.eq_ignore_ascii_case("true") => tls = Some(true),
                "tls" if value.eq_ignore_ascii_case("false") => tls = Some(false),
                _ if value.is_empty() => {}
                "entrypoints" => entry_points = Some((key, value)),
                _ => {
                    let note = router.read(key, &name, value, has_untyped_paths);
                    router.notes.extend(note.filter(|_| !is_always_closed(key, value)));
                }
            }
        }

        router.serves_http = tls != Some(true);
        if let Some((key, list)) = entry_points {
            router.serves_http &= items(list).any(|name| name == "web");
            router.serves_https = items(list).any(|name| name == "websecure");
            if !router.serves_http && !router.serves_https {
                router.notes.push(Note::closing(key, NO_ENTRY_POINT));
            } else if items(list).any(|name| !matches!(name, "web" | "websecure")) {
                router.notes.push(Note::harmless(key, "only the entry points web and websecure are served"));
            }
        }
        router
    }

    fn read(&mut self, key: &'a str, name: &str, value: &str, has_untyped_paths: bool) -> Option<Note<'a>> {
        self.has_middlewares |= name == "middlewares";
        self.has_regex_paths |= name == "pathmatcher" && value.eq_ignore_ascii_case("PathRegexp");

        let reason = match name {
            "priority" if value.parse::<i64>().is_ok() => {
                self.priority = value.parse().ok().filter(|priority| *priority != 0);
                "the longest path wins instead; an Ingress whose path Traefik would hide may be closed, with an event"
            }
            "pathmatcher" if value.eq_ignore_ascii_case("PathPrefix") => return None,
            "pathmatcher" if !has_untyped_paths => "has no effect on paths of the types Exact and Prefix",
            "rulesyntax" => NO_EFFECT,
            _ if name.starts_with("observability.") || name.starts_with("respondingtimeouts.") => NO_EFFECT,
            _ if name == "tls.certresolver" || name.starts_with("tls.domains.") => {
                "requests no certificate; use spec.tls and the annotation windlass.dev/acme"
            }
            _ => return Some(Note::closing(key, unsupported(name))),
        };
        Some(Note::harmless(key, reason))
    }
}

/// Reviews the `service.*` annotations of a backend. `has_tls` is whether its Ingress connects to it over TLS.
pub fn service(metadata: &Annotated, has_tls: bool) -> impl Iterator<Item = Note<'_>> {
    section(metadata, "service.").filter_map(move |(key, name, value)| {
        let reason = match (&*name, &*value.to_ascii_lowercase()) {
            (_, "")
            | ("serversscheme", "http")
            | ("passhostheader", "true")
            | ("nativelb" | "nodeportlb", "false") => {
                return None;
            }
            ("serversscheme", "https") if has_tls => return None,
            ("serversscheme", "h2c") => "has no effect; give the port the appProtocol kubernetes.io/h2c",
            ("passhostheader", _) => "has no effect; use ingress-nginx's upstream-vhost on the Ingress",
            ("nativelb" | "nodeportlb" | "strategy", _) => {
                "has no effect; the Service's pods take requests in turn"
            }
            _ if name.starts_with("sticky") => "has no effect; use ingress-nginx's affinity on the Ingress",
            _ => return Some(Note::closing(key, unsupported(&name))),
        };
        Some(Note::harmless(key, reason))
    })
}

/// Whether a middleware sees the requests for a Service first.
pub fn has_service_middlewares(metadata: &Annotated) -> bool {
    section(metadata, "service.").any(|(_, name, value)| name == "middlewares" && !value.is_empty())
}

/// The rest of an annotation's name in `section`, in lower case, since Traefik ignores the case.
pub(crate) fn name(key: &str, section: &str) -> Option<String> {
    key.strip_prefix(PREFIX)?.to_ascii_lowercase().strip_prefix(section).map(str::to_owned)
}

/// Whether the annotation closes its Ingress even without [`FLAG`].
pub(crate) fn is_always_closed(key: &str, value: &str) -> bool {
    support::harm(key) != Effect::Ignored && boolean(value) != Ok(false)
}

/// What to do about an annotation that closes its route.
pub(crate) fn unsupported(name: &str) -> &'static str {
    match name {
        "middlewares" => {
            "is not supported, and may restrict access; replace it with ingress-nginx's annotations on the Ingress, \
             such as auth-url"
        }
        "tls.options" => "is not supported, and may require client certificates; if it does not, remove it",
        "pathmatcher" => {
            "is not supported; replace it with the pathType Exact, or with ingress-nginx's use-regex"
        }
        "serversscheme" => "is not supported; set ingress-nginx's backend-protocol to HTTPS on the Ingress",
        "serverstransport" => {
            "is not supported, and may verify the backend; replace it with ingress-nginx's proxy-ssl-* on the Ingress"
        }
        "tls" => "must be true or false",
        "priority" => "must be a whole number",
        _ => "is unknown, and may restrict access; correct or remove it",
    }
}

/// The full name, the [`name`] and the value of each annotation in a section.
fn section<'a>(
    metadata: &'a Annotated,
    section: &'static str,
) -> impl Iterator<Item = (&'a str, String, &'a str)> {
    metadata
        .annotations
        .iter()
        .filter_map(move |(key, value)| Some((&**key, name(key, section)?, value.trim())))
}
