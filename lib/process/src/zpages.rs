//! `/statusz` and `/flagz` (KEP-4827, KEP-4828): text for people, or objects of `config.k8s.io` on request.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Instant;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use clap::{Arg, ArgMatches, Command};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::features::{Feature, Release};

const GROUP: &str = "config.k8s.io";
/// The version of Windlass, which stands where upstream names its compiler.
const GO_VERSION: &str = concat!("windlass-", env!("CARGO_PKG_VERSION"));
/// Upstream's second line, which its tests look for.
const DISCLAIMER: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility \
                          guarantees and is for debugging purposes only.";

static COMPONENT: OnceLock<Component> = OnceLock::new();

/// A z-page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// Versions, uptime and the diagnostic paths.
    Statusz,
    /// The values of all flags.
    Flagz,
}

/// Describes this process: upstream's name for it, its diagnostic paths besides those of all daemons, and its flags.
/// Only the first call has an effect.
pub fn init(name: &'static str, paths: &'static [&'static str], command: &Command, matches: &ArgMatches) {
    COMPONENT.get_or_init(|| Component::new(name, paths, command, matches));
}

/// The routes of both pages. The caller restricts access to them.
pub fn routes() -> Router {
    let route = |page: Page| get(move |headers: HeaderMap| async move { page.respond(&headers) });
    Router::new().route("/statusz", route(Page::Statusz)).route("/flagz", route(Page::Flagz))
}

/// The paths of the pages whose feature gates are on.
pub fn paths() -> impl Iterator<Item = &'static str> {
    let pages = [(Page::Flagz, "/flagz"), (Page::Statusz, "/statusz")];
    pages.into_iter().filter_map(|(page, path)| page.is_enabled().then_some(path))
}

impl Page {
    /// The page in the format that `Accept` asks for; 404 before [`init`], or if its feature gate is off.
    pub fn respond(self, headers: &HeaderMap) -> Response {
        let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        match COMPONENT.get().filter(|_| self.is_enabled()) {
            Some(component) => component.respond(self, accept),
            None => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
        }
    }

    fn is_enabled(self) -> bool {
        match self {
            Self::Statusz => Feature::ComponentStatusz.is_enabled(),
            Self::Flagz => Feature::ComponentFlagz.is_enabled(),
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Self::Statusz => "Statusz",
            Self::Flagz => "Flagz",
        }
    }
}

#[derive(Debug, PartialEq)]
enum Format<'a> {
    Text,
    Object { media: &'static str, version: &'a str },
}

struct Component {
    name: &'static str,
    paths: &'static [&'static str],
    flags: BTreeMap<String, String>,
    start_time: Timestamp,
    started: Instant,
}

impl Component {
    fn new(
        name: &'static str,
        paths: &'static [&'static str],
        command: &Command,
        matches: &ArgMatches,
    ) -> Self {
        let flag = |arg: &Arg| {
            let values = matches.try_get_raw(arg.get_id().as_str()).ok()?.into_iter().flatten();
            let values: Vec<_> = values.map(|value| redact(&value.to_string_lossy())).collect();
            Some((arg.get_long()?.to_owned(), values.join(",")))
        };
        let flags = command.get_arguments().filter_map(flag).collect();
        Self { name, paths, flags, start_time: Timestamp::now(), started: Instant::now() }
    }

    fn respond(&self, page: Page, accept: &str) -> Response {
        let kind = page.kind();
        match negotiate(accept, kind) {
            Some(Format::Text) => self.text(page).into_response(),
            Some(Format::Object { media, version }) => {
                let mut object = self.fields(page);
                object["kind"] = kind.into();
                object["apiVersion"] = format!("{GROUP}/{version}").into();
                object["metadata"] = json!({"name": self.name});
                // JSON is YAML too.
                let mut response = ([(header::CONTENT_TYPE, media)], format!("{object:#}\n")).into_response();
                if version == "v1alpha1" {
                    let warning =
                        r#"299 - "config.k8s.io/v1alpha1 is deprecated; use config.k8s.io/v1beta1""#;
                    response.headers_mut().insert(header::WARNING, HeaderValue::from_static(warning));
                }
                response
            }
            None => {
                let message = format!("accept text/plain, or application/json;g={GROUP};v=v1beta1;as={kind}");
                let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
                    "message": message, "reason": "NotAcceptable", "code": 406});
                (StatusCode::NOT_ACCEPTABLE, axum::Json(status)).into_response()
            }
        }
    }

    fn fields(&self, page: Page) -> Value {
        match page {
            Page::Flagz => json!({"flags": self.flags}),
            Page::Statusz => json!({
                "startTime": format!("{:.0}", self.start_time), "uptimeSeconds": self.started.elapsed().as_secs(),
                "goVersion": GO_VERSION, "binaryVersion": &Release::served().git_version()[1..],
                "emulationVersion": Release::served().name(), "paths": self.listed_paths(),
            }),
        }
    }

    fn text(&self, page: Page) -> String {
        let up = self.started.elapsed().as_secs();
        let lines = match page {
            Page::Flagz => self.flags.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            Page::Statusz => vec![
                format!("Started: {}", self.start_time.strftime("%a %b %e %H:%M:%S UTC %Y")),
                format!("Up: {} hr {:02} min {:02} sec", up / 3600, up / 60 % 60, up % 60),
                format!("Go version: {GO_VERSION}"),
                format!("Binary version: {}", &Release::served().git_version()[1..]),
                format!("Emulation version: {}", Release::served().name()),
                format!("Paths: {}", self.listed_paths().join(" ")),
            ],
        };
        format!("\n{} {}\n{DISCLAIMER}\n\n{}\n", self.name, page.kind().to_lowercase(), lines.join("\n"))
    }

    fn listed_paths(&self) -> Vec<&'static str> {
        let mut all = [self.paths, &["/healthz", "/livez", "/metrics", "/readyz"]].concat();
        all.extend(Page::Flagz.is_enabled().then_some("/flagz"));
        all.sort_unstable();
        all
    }
}

/// Picks the acceptable format of the highest quality; of equals, the first that is no wildcard.
fn negotiate<'a>(accept: &'a str, kind: &str) -> Option<Format<'a>> {
    let offer = |range: &'a str| {
        let mut parts = range.split(';').map(str::trim);
        let media = parts.next()?;
        let parameter = |name| parts.clone().find_map(|part| part.strip_prefix(name)).unwrap_or_default();
        let format = match (media, parameter("g="), parameter("v="), parameter("as=")) {
            ("" | "*/*" | "text/*" | "text/plain", "", "", "") => Format::Text,
            (_, GROUP, version @ ("v1alpha1" | "v1beta1"), wanted) if wanted == kind => {
                let media =
                    ["application/json", "application/yaml"].into_iter().find(|known| *known == media)?;
                Format::Object { media, version }
            }
            _ => return None,
        };
        Some((parameter("q=").parse().unwrap_or(1_f32), media.contains('*'), format))
    };
    let best = accept.split(',').filter_map(offer).min_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
    best.map(|(.., format)| format)
}

/// Hides the user and password of a URL. Every other secret reaches a daemon in a file.
fn redact(value: &str) -> String {
    match value.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
        Some((scheme, rest)) => format!("{scheme}://CLASSIFIED@{rest}"),
        None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_sent_only_if_its_kind_and_version_are_named() {
        let json = || Some(Format::Object { media: "application/json", version: "v1beta1" });
        for (accept, expected) in [
            ("", Some(Format::Text)),
            ("application/json, */*", Some(Format::Text)),
            ("application/json", None),
            ("application/json;g=config.k8s.io;v=v1beta1;as=Statusz", None),
            ("application/json;g=config.k8s.io;v=v2;as=Flagz", None),
            ("*/*, application/json;v=v1beta1;g=config.k8s.io;as=Flagz", json()),
            ("text/plain;q=0.5, application/json; v=v1beta1; g=config.k8s.io; as=Flagz", json()),
        ] {
            assert_eq!(negotiate(accept, "Flagz"), expected, "{accept}");
        }
    }

    #[test]
    fn flags_have_their_defaults_and_no_passwords() {
        let flag = |name: &'static str| Arg::new(name).long(name);
        let command = Command::new("a").args([flag("unset"), flag("v").default_value("2"), flag("url")]);
        let matches = command.clone().get_matches_from(["a", "--url=https://me:p@ss@host/path"]);
        let flags = json!({"unset": "", "url": "https://CLASSIFIED@host/path", "v": "2"});
        assert_eq!(Component::new("a", &[], &command, &matches).fields(Page::Flagz)["flags"], flags);
    }
}
