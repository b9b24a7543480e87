//! The grammar of image references (`ReferenceRegexp` of the distribution project).

use regex::Regex;

/// Whether the text has the form `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`.
pub(super) fn is_reference(text: &str) -> bool {
    let label = "[[:alnum:]]+(-+[[:alnum:]]+)*";
    let host = format!(r"({label}(\.{label})*|\[[[:xdigit:]:]+\])(:[0-9]+)?");
    let segment = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*";
    let tag = "[[:word:]][[:word:].-]{0,127}";
    let digest = "[[:alpha:]][[:alnum:]]*([-_+.][[:alpha:]][[:alnum:]]*)*:[[:xdigit:]]{32,}";
    let pattern = format!("^({host}/)?{segment}(/{segment})*(:{tag})?(@{digest})?$");
    Regex::new(&pattern).expect("the pattern is a constant").is_match(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_and_tags_may_have_capitals() {
        let pinned = format!("web:1@sha256:{}", "0a".repeat(32));
        for valid in ["web", "Example.test:5000/a__b/c--d:V1.0", "[::1]:5000/web", &pinned] {
            assert!(is_reference(valid), "{valid}");
        }
        for invalid in ["", "Web", "a/B", "web:", "web:-1", "a//b", "web@sha256:0a", "https://a/b", "web\n"] {
            assert!(!is_reference(invalid), "{invalid}");
        }
    }
}
