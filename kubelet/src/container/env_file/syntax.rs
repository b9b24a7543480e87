//! Parses `NAME='value'` lines. Upstream: `ParseEnv`.

const BLANKS: [char; 2] = [' ', '\t'];

/// The first value of the key. A value is literal and may span lines.
pub(super) fn lookup<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, String> {
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = first_line(rest).1.trim_start();
            continue;
        }
        let Some((name, value, after)) = assignment(rest) else {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            return Err(format!("line {line} is not NAME='value'"));
        };
        if name == key {
            return Ok(Some(value));
        }
        rest = after.trim_start();
    }
    Ok(None)
}

/// Parses the first assignment into its name, its value and the remaining text.
fn assignment(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = text.split_once('=')?;
    if name.is_empty() || name.contains('\n') || name.ends_with(BLANKS) {
        return None;
    }
    if rest.starts_with(BLANKS) {
        // A shell assigns the empty string here.
        return Some((name, "", first_line(rest).1));
    }
    let (value, rest) = rest.strip_prefix('\'')?.split_once('\'')?;
    let (trailer, rest) = first_line(rest.trim_start_matches(BLANKS));
    (trailer.is_empty() || trailer.starts_with('#')).then_some((name, value, rest))
}

fn first_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_single_quoted_and_literal() {
        let text = "# it's a comment\n\n  A='$x=\"y\"' # note\nB='one\nC=two'\nD= 'x'\nA='again'";
        let found = ["A", "B", "C", "D"].map(|key| lookup(text, key).unwrap());
        assert_eq!(found, [Some("$x=\"y\""), Some("one\nC=two"), None, Some("")]);
        for wrong in ["B=x", "B=\"x\"", "B ='x'", "='x'", "B='x", "B='x'y", "B\nC='x'"] {
            assert_eq!(lookup(&format!("A='a'\n{wrong}"), "B").unwrap_err(), "line 2 is not NAME='value'");
        }
    }
}
