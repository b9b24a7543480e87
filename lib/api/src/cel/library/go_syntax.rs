//! Rewrites the constructs that Go's `regexp/syntax` and the `regex` crate parse differently.

/// Returns a pattern that means to the `regex` crate what `pattern` means to Go. Syntax errors are left for its parser.
pub(super) fn normalize(pattern: &str) -> String {
    let (mut output, mut rest) = (String::with_capacity(pattern.len()), pattern);
    while !rest.is_empty() {
        if let Some(quoted) = rest.strip_prefix(r"\Q") {
            let (text, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            output.push_str(&regex::escape(text));
            rest = after;
            continue;
        }
        match next_token(&mut rest) {
            "[" => match class(&mut rest) {
                Ok(class) => output.push_str(&class),
                Err(unclosed) => return format!("{output}[{unclosed}"),
            },
            "{" if !is_repetition(rest) => output.push_str(r"\{"),
            token => push_token(&mut output, token),
        }
    }
    output
}

/// Takes one character or escape sequence, such as `a`, `\d`, `\pL` or `\x{41}`.
fn next_token<'a>(rest: &mut &'a str) -> &'a str {
    let length = match rest.as_bytes() {
        [b'\\', b'p' | b'P' | b'x', b'{', ..] => rest.find('}').map_or(rest.len(), |end| end + 1),
        [b'\\', b'x', ..] => 4,
        [b'\\', b'p' | b'P', ..] => 3,
        [b'\\', ..] => 2,
        _ => 1,
    };
    let (token, after) = rest.split_at(rest.ceil_char_boundary(length));
    *rest = after;
    token
}

fn push_token(output: &mut String, token: &str) {
    match token.as_bytes() {
        // The `regex` crate reads these as word boundaries.
        [b'\\', b'<' | b'>'] => output.push_str(&token[1..]),
        [b'\\', b'p', b'{', b'^', ..] => output.extend([r"\P{", &token[4..]]),
        [b'\\', b'P', b'{', b'^', ..] => output.extend([r"\p{", &token[4..]]),
        _ => output.push_str(token),
    }
}

/// Whether a `{` that `rest` follows starts `{n}`, `{n,}` or `{n,m}`. Any other is a literal in Go.
fn is_repetition(rest: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    let after_min = rest.trim_start_matches(is_digit);
    let after_max = after_min.strip_prefix(',').map_or(after_min, |max| max.trim_start_matches(is_digit));
    after_min.len() < rest.len() && after_max.starts_with('}')
}

/// Takes a class after its `[`, or fails with the rest of the pattern if it has no `]`. Go has no nested classes and no
/// set operators, and a `-` that is not between two characters is a literal.
fn class<'a>(rest: &mut &'a str) -> Result<String, &'a str> {
    let (start, mut output) = (*rest, String::from("["));
    if let Some(after) = rest.strip_prefix('^') {
        output.push('^');
        *rest = after;
    }
    let empty = output.len();
    let push_member = |output: &mut String, token: &str| match token {
        "[" | "]" | "&" | "~" | "-" | ":" => output.push_str(&format!(r"\x{:02x}", token.as_bytes()[0])),
        _ => push_token(output, token),
    };
    while output.len() == empty || !rest.starts_with(']') {
        if rest.is_empty() {
            return Err(start);
        }
        let name = rest.strip_prefix("[:").map(|name| name.trim_start_matches('^'));
        if let Some(after) =
            name.and_then(|name| name.trim_start_matches(char::is_alphabetic).strip_prefix(":]"))
        {
            output.push_str(&rest[..rest.len() - after.len()]);
            *rest = after;
            continue;
        }
        let low = next_token(rest);
        let is_class =
            matches!(low.as_bytes(), [b'\\', b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'p' | b'P', ..]);
        push_member(&mut output, low);
        if let Some(high) =
            rest.strip_prefix('-').filter(|high| !is_class && !high.is_empty() && !high.starts_with(']'))
        {
            *rest = high;
            output.push('-');
            push_member(&mut output, next_token(rest));
        }
    }
    *rest = &rest[1..];
    Ok(output + "]")
}

#[cfg(test)]
mod tests {
    use super::super::pattern::is_match;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matching, other) in [
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^[\d-_]+$", "1-_", "A"),
            (r"^\${[a-z]+}$", "${a}", "$a"),
            (r"^{{.*}}$", "{{a}}", "{a}"),
            (r"^a{,3}$", "a{,3}", "aa"),
            (r"^a{2}b{1,}c{1,2}$", "aabbc", "abc"),
            (r"^[a-z[]+$", "a[", "]"),
            (r"^[]a]+$", "]a", "b"),
            (r"^[^]a]$", "b", "]"),
            (r"^[+--]+$", "+,-", "."),
            (r"^[[:alpha:]-]+$", "a-", ":"),
            (r"^[\x41-\x{43}é-]+$", "Bé-", "D"),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"^\p{^L}$", "1", "é"),
            (r"^\<a\>$", "<a>", "a"),
            (r"^[a&&b~~]+$", "a&b~", "c"),
        ] {
            assert_eq!(
                (is_match(pattern, matching), is_match(pattern, other)),
                (Ok(true), Ok(false)),
                "{pattern}"
            );
        }
    }

    #[test]
    fn syntax_errors_keep_their_text() {
        assert_eq!(is_match("a[b-", "").unwrap_err(), "error parsing regexp: missing closing ]: `[b-`");
        for pattern in [r"\", r"\p{L", r"[\", "[z-a]", r"\xé", "[", "[^"] {
            assert!(is_match(pattern, "").is_err(), "{pattern}");
        }
    }
}
