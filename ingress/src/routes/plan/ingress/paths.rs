//! Derives from the text of an Ingress's path what matching needs.

use annotations::paths::{HostPath, PathKind};

use crate::routes::objects::ingress::{HttpPath, PathType};

/// The lengths of the prefix location and the exact one that ingress-nginx makes of the path, or 0.
pub(super) fn location_lengths(at: HostPath<'_>, spec: &HttpPath, uses_regex: bool) -> (usize, usize) {
    match at.kind {
        PathKind::Exact if !uses_regex => (0, spec.path.len()),
        PathKind::Prefix if spec.path_type == PathType::Prefix && !at.path.is_empty() => {
            (at.path.len() + 1, spec.path.len())
        }
        _ => (required_start(&spec.path).len(), 0),
    }
}

/// The text that every match of an expression starts with, even if the expression is invalid.
pub(super) fn required_start(expression: &str) -> &str {
    let end = expression.find(|character| r".?*+{([^$|\".contains(character)).unwrap_or(expression.len());
    let mut start = expression[..end].chars();
    if expression[end..].starts_with(['?', '*', '{']) {
        start.next_back();
    }
    start.as_str()
}

/// Escapes the characters that a request's normalised path has only in escaped form.
pub(super) fn escaped(path: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b' ');
    percent_encoding::utf8_percent_encode(path, ESCAPED).to_string()
}
