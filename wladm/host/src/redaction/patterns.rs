//! Finds credentials by their form, for those whose value wladm does not know.

use std::ops::Range;

/// The starts of a JWT, of PEM in base64 and of an age identity.
const PREFIXES: [&str; 3] = ["eyJ", "LS0tLS1CRUdJT", "AGE-SECRET-KEY-"];
/// The endings of the names of fields, flags and parameters that hold a credential, without `-` and `_`.
const NAMES: [&str; 15] = [
    "password",
    "passwd",
    "passphrase",
    "token",
    "secret",
    "secretkey",
    "accesskey",
    "accesskeyid",
    "apikey",
    "privatekey",
    "keydata",
    "signature",
    "credential",
    "credentials",
    "authorization",
];

/// What precedes and follows quoted input in the messages of containerd and of the first 0.3.0.
const QUOTING: [(&str, &str); 14] = [
    ("Start cri plugin with config ", ""),
    ("starting cri plugin\" config=", ""),
    ("Can't convert ", " to "),
    (": exec: ", ": executable file not found"),
    ("invalid type: string ", ", expected "),
    ("invalid type: integer ", ", expected "),
    ("unknown field `", "`, expected "),
    ("unknown variant `", "`, expected "),
    ("anchor '", "' "),
    ("cannot decode !!", " as a "),
    ("invalid map key: ", ""),
    ("]: env: ", " is not the name"),
    ("].name: Invalid value: ", ""),
    (" sub_path=", ""),
];

/// The byte ranges of `text` that look like credentials. They may overlap.
pub(super) fn find(text: &str) -> Vec<Range<usize>> {
    let (mut found, mut end, mut word_end) = (Vec::new(), 0, 0);
    let is_word = |one: char| one.is_ascii_alphanumeric() || matches!(one, '.' | '_' | '-');
    while let Some(skipped) = text[end..].find(is_word) {
        let start = end + skipped;
        end = until(text, start, |one| !is_word(one));
        let (word, rest) = (&text[start..end], &text[end..]);
        if PREFIXES.iter().any(|prefix| word.starts_with(prefix)) || is_bootstrap_token(word) {
            end = until(text, end, |one| !is_word(one) && !"+/=".contains(one));
            found.push(start..end);
        } else if word.ends_with("-----BEGIN")
            && text[end..until(text, end, |one| one == '-')].contains("PRIVATE KEY")
        {
            end += rest.find("-----END").unwrap_or(rest.len());
            found.push(start..end);
        } else if rest.starts_with("://") {
            let authority = end + 3..until(text, end + 3, |one| one.is_whitespace() || "/\"".contains(one));
            found.extend(text[authority.clone()].rfind('@').map(|at| authority.start..authority.start + at));
        } else if matches!(word, "Bearer" | "Basic") && rest.starts_with(' ') {
            found.push(value(text, end, &mut word_end));
        } else if let Some(after) = rest.trim_start_matches(['\\', '"', ' ']).strip_prefix(['=', ':'])
            && is_credential_name(word)
        {
            found.push(value(text, text.len() - after.len(), &mut word_end));
        }
    }
    found.extend(QUOTING.iter().flat_map(|(before, after)| between(text, before, after)));
    found.retain(|range| !range.is_empty());
    found
}

/// The ranges from each `before` to the last `after` of its line or JSON string, or else to the end of that.
fn between(text: &str, before: &str, after: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut end = 0;
    while let Some(skipped) = text[end..].find(before) {
        let start = end + skipped + before.len();
        end = until(text, start, |one| one == '\n');
        if text[..start].rsplit('\n').next().is_some_and(|line| line.starts_with('{')) {
            let mut quotes = text[start..end].match_indices('"').map(|(at, _)| start + at);
            end = quotes.find(|at| !text[..*at].ends_with('\\')).unwrap_or(end);
        }
        found.push(start..text[start..end].rfind(after).map_or(end, |length| start + length));
    }
    found
}

/// Whether a field, flag or parameter of this name holds a credential.
fn is_credential_name(name: &str) -> bool {
    let name = name.replace(['-', '_'], "").to_ascii_lowercase();
    NAMES.iter().any(|ending| name.ends_with(ending))
}

/// Whether `word` starts as `ID.SECRET`, as join tokens do too.
fn is_bootstrap_token(word: &str) -> bool {
    let mut parts = word.split('.');
    let is_random = |part: &str| part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    [6, 16].iter().all(|length| parts.next().is_some_and(|part| part.len() == *length && is_random(part)))
}

/// The quoted string or the word at `start`, after any spaces. A word within the previous one, which ends at
/// `word_end`, is empty: scanning it again would take quadratic time.
fn value(text: &str, start: usize, word_end: &mut usize) -> Range<usize> {
    let start = until(text, start, |one| one != ' ');
    let Some(quote) = ["\\\"", "\"", "'"].into_iter().find(|quote| text[start..].starts_with(quote)) else {
        if start < *word_end {
            return start..start;
        }
        *word_end = until(text, start, |one| one.is_whitespace() || one == '"');
        return start..start + text[start..*word_end].trim_end_matches('\\').len();
    };
    let start = start + quote.len();
    let rest = &text[start..];
    let closing = rest
        .char_indices()
        .find(|&(at, one)| one == '\n' || rest[at..].starts_with(quote) && !rest[..at].ends_with('\\'));
    start..start + closing.map_or(rest.len(), |(at, _)| at)
}

/// The position of the first character from `start` on that `is_end` accepts, or the end of `text`.
fn until(text: &str, start: usize, is_end: impl Fn(char) -> bool) -> usize {
    text[start..].find(is_end).map_or(text.len(), |length| start + length)
}
