//! CEL compilation errors, formatted with their source location as cel-go's `Issues` are.

use std::fmt::Write;

/// A longer source line is not quoted.
const MAX_LINE_BYTES: usize = 16384;
/// The maximum number of issues in one message.
pub(super) const MAX_ISSUES: usize = 100;

/// A syntax or type error in an expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Issue {
    /// Line and column, both 1-based.
    location: (usize, usize),
    message: String,
}

impl Issue {
    pub(super) fn at(line: isize, column: isize, message: String) -> Self {
        let number = |number: isize| usize::try_from(number).unwrap_or_default().max(1);
        Self { location: (number(line), number(column)), message }
    }

    /// An issue past [`MAX_ISSUES`], which is only counted.
    pub(super) fn omitted() -> Self {
        Self { location: (usize::MAX, 1), message: String::new() }
    }

    /// An issue at a byte offset of the source.
    pub(super) fn at_offset(text: &str, byte: usize, message: String) -> Self {
        let before = text.get(..byte).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |at| at + 1);
        let location = (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1);
        Self { location, message }
    }

    fn write_to(&self, text: &str, out: &mut String) {
        let (line, column) = self.location;
        if text.is_empty() {
            // Empty source has no column and no line to quote.
            let _ = write!(out, "ERROR: <input>:{line}:0: {}", self.message);
            return;
        }
        let _ = write!(out, "ERROR: <input>:{line}:{column}: {}", self.message);
        let snippet = text.split('\n').nth(line - 1).unwrap_or_default().replace('\t', " ");
        if snippet.len() > MAX_LINE_BYTES {
            return;
        }
        // cel-go pads under multi-byte characters with full-width ones.
        let is_wide = |ch: Option<char>| ch.is_some_and(|ch| ch.len_utf8() > 1);
        let dots: String = snippet
            .chars()
            .take(column - 1)
            .map(|ch| if is_wide(Some(ch)) { '\u{ff0e}' } else { '.' })
            .collect();
        let mark = if is_wide(snippet.chars().nth(column - 1)) { '\u{ff3e}' } else { '^' };
        let _ = write!(out, "\n | {snippet}\n | {dots}{mark}");
    }
}

/// Formats the issues of an expression in source order.
pub(super) fn render(text: &str, mut issues: Vec<Issue>) -> String {
    issues.sort_by_key(|issue| issue.location);
    let mut out = String::new();
    for (number, issue) in issues.iter().take(MAX_ISSUES).enumerate() {
        if number > 0 {
            out.push('\n');
        }
        issue.write_to(text, &mut out);
    }
    if issues.len() > MAX_ISSUES {
        let _ = write!(out, "\n{} more errors were truncated", issues.len() - MAX_ISSUES);
    }
    out
}
