//! Files of `KEY=VALUE` lines. As in kubectl, values are literal: quotes and `#` are part of them.

use anyhow::{Result, ensure};

/// Parses the variables in order; a line without `=` has no value.
pub(crate) fn parse(text: &str, source: &str) -> Result<Vec<(String, Option<String>)>> {
    let mut variables = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_start().trim_end_matches('\r');
        ensure!(
            !line.contains('\r'),
            "error parsing {source}: line {number}: lines end in CR alone; save it with LF or CRLF"
        );
        ensure!(
            !line.contains('\0'),
            "error parsing {source}: line {number}: a NUL byte; if the file is in UTF-16 or UTF-32, save it as UTF-8"
        );
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (key, value) = line.split_once('=').map_or((line, None), |(key, value)| (key, Some(value)));
        ensure!(
            api::validation::config_key(key).is_empty()
                && !key.starts_with(|first: char| first.is_ascii_digit()),
            "error parsing {source}: line {number}: {key:?} is not a valid key name: it takes letters, digits, '_', '-' and '.', and no digit first"
        );
        variables.push((key.to_owned(), value.map(str::to_owned)));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_literal_and_errors_name_the_line() {
        let parsed = parse("# note\r\n\r\n  A=\"b\" # c=d \r\nEMPTY=\nINHERITED", "f").unwrap();
        let parsed: Vec<_> = parsed.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect();
        assert_eq!(parsed, [("A", Some("\"b\" # c=d ")), ("EMPTY", Some("")), ("INHERITED", None)]);
        for text in ["A=1\nexport B=2", "A=1\nB = 2", "A=1\nB=2\rC=3", "A=1\nB=2\0\0"] {
            assert!(
                parse(text, "f").unwrap_err().to_string().starts_with("error parsing f: line 2: "),
                "{text}"
            );
        }
    }
}
