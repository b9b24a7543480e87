//! Decides how an Ingress's path matches: exactly, by segments, or as a regular expression.

use crate::metadata::{Annotated, get, is_true};

/// The start of the paths of ACME's HTTP-01 challenges (RFC 8555, section 8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The host and path that only one rule can have.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct HostPath<'a> {
    /// Empty for a rule without a host.
    pub host: &'a str,
    /// A prefix has no trailing slash, so the root's is empty.
    pub path: &'a str,
    /// How `path` matches a request.
    pub kind: PathKind,
}

/// How a path matches a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum PathKind {
    /// The request's whole path.
    Exact,
    /// Whole segments at its start.
    Prefix,
    /// A regular expression that is anchored at its start.
    Regex,
}

/// The annotations of an Ingress that turn paths into regular expressions.
#[derive(Clone, Copy)]
pub struct RegexAnnotations<'a> {
    use_regex: bool,
    rewrite_target: Option<&'a str>,
}

impl<'a> HostPath<'a> {
    /// Classifies a rule's path. `uses_regex` is whether [`RegexAnnotations`] apply to any rule of the namespace for
    /// this host.
    pub fn of(host: &'a str, path: &'a str, is_exact: bool, uses_regex: bool) -> Self {
        let is_literal = matches!(path, "" | "/")
            || path.starts_with(CHALLENGE_PATH)
            || is_exact && literal_start(path).is_none();

        match (uses_regex && !is_literal, is_exact) {
            (true, _) => Self { host, path, kind: PathKind::Regex },
            (false, true) => Self::exact(host, path),
            (false, false) => Self::prefix(host, path),
        }
    }

    /// A path that matches only itself.
    pub fn exact(host: &'a str, path: &'a str) -> Self {
        Self { host, path, kind: PathKind::Exact }
    }

    /// A path that matches whole segments.
    pub fn prefix(host: &'a str, path: &'a str) -> Self {
        Self { host, path: path.trim_end_matches('/'), kind: PathKind::Prefix }
    }
}

impl<'a> RegexAnnotations<'a> {
    /// Reads the annotations. Do so once for an Ingress, since its author chooses their length and the number of paths.
    pub fn of(metadata: &'a Annotated) -> Self {
        Self { use_regex: is_true(metadata, "use-regex"), rewrite_target: get(metadata, "rewrite-target") }
    }

    /// Whether a rule with these paths makes all paths of its host regular expressions, as ingress-nginx's
    /// `enforceRegexModifier`.
    pub fn apply_to<'p>(self, mut paths: impl Iterator<Item = &'p str>) -> bool {
        self.use_regex || self.rewrite_target.is_some_and(|target| paths.any(|path| path != target))
    }
}

/// The text that every match starts with, if the path looks like a pattern.
pub fn literal_start(path: &str) -> Option<&str> {
    let (literal, _) = path.split_once(['*', '(', '[', '^', '$', '|', '{', '\\'])?;
    Some(literal.trim_end_matches(['.', '?']))
}
