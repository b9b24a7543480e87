//! Reads and writes YAML 1.1 as upstream's `sigs.k8s.io/yaml` does.

pub mod confidential;
mod printer;
mod scalar;
mod tree;
pub mod typed;

pub use printer::print;

use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;

use tree::Documents;

/// Why YAML cannot be decoded.
#[derive(Debug, Error)]
pub enum YamlError {
    /// A syntax error or an exceeded limit.
    #[error("yaml: {0}")]
    Syntax(String),
    /// A number that JSON cannot represent.
    #[error("json: unsupported value: {0}")]
    Value(&'static str),
    /// The document does not deserialize into the requested type.
    #[error(transparent)]
    Shape(#[from] serde_json::Error),
}

impl YamlError {
    fn syntax(what: String) -> Self {
        Self::Syntax(what)
    }
}

/// Deserializes the first document of a configuration file, with the errors of [`confidential`].
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    let (document, _) =
        read(text.as_bytes()).map_err(|error| confidential::unquoted(error, text, documents))?;
    Ok(confidential::from_value(&document)?)
}

/// Parses a stream of documents separated by `---`; empty ones are left out.
pub fn documents(text: &str) -> Result<Vec<Value>, YamlError> {
    let (mut documents, mut values) = (Documents::new(text.as_bytes())?, Vec::new());
    while let Some((value, _)) = documents.next()? {
        if !value.is_null() {
            values.push(value);
        }
    }
    Ok(values)
}

/// Parses the first document under [`crate::limits`]. Also returns upstream's strict-mode error for duplicate keys.
pub fn read(text: &[u8]) -> Result<(Value, Option<String>), YamlError> {
    let (value, duplicates) = Documents::new(text)?.limited().next()?.unwrap_or_default();
    let warning = format!("yaml: unmarshal errors:\n  {}", duplicates.join("\n  "));
    Ok((value, (!duplicates.is_empty()).then_some(warning)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn anchors_merge_and_repeat() {
        let text = "base: &base {a: 1, b: 2}\nlist: [*base]\nown:\n  b: 3\n  <<: *base\n  c: 4\n---\n# nothing\n---\n- x\n";
        let own = json!({"a": 1, "b": 2, "c": 4});
        let expected = json!({"base": {"a": 1, "b": 2}, "list": [{"a": 1, "b": 2}], "own": own});
        assert_eq!(documents(text).unwrap(), [expected, json!(["x"])]);
    }

    #[test]
    fn errors_match_upstream() {
        for (text, message) in [
            ("a: b: c", "mapping values are not allowed in this context"),
            ("a: 1\nb: c: d", "line 2: mapping values are not allowed in this context"),
            ("a: 1\n\tb: 2", "line 2: found a tab character that violates indentation"),
            ("a: [1", "line 1: did not find expected ',' or ']'"),
            ("a: *x", "unknown anchor 'x' referenced"),
            ("a: &x [*x]", "anchor 'x' value contains itself"),
            ("[!a,b]", "did not find expected whitespace or line break"),
            ("<<: 3", "map merge requires map or sequence of maps as the value"),
        ] {
            assert_eq!(documents(text).unwrap_err().to_string(), format!("yaml: {message}"), "{text}");
        }
        let (value, warning) = read(b"a: 1\nb: 2\na: 3\n").unwrap();
        assert_eq!(value, json!({"a": 3, "b": 2}));
        assert_eq!(warning.unwrap(), "yaml: unmarshal errors:\n  line 3: key \"a\" already set in map");
    }

    #[test]
    fn block_scalars_may_end_without_a_line_break() {
        for (text, value) in [
            ("a: |\n  b", "b"),
            ("a: |\n  b\n", "b\n"),
            ("a: |\n  b\n  ", "b\n"),
            ("a: |+\n  b\n\n  ", "b\n\n"),
            ("a: |-\n  b\n  c", "b\nc"),
            ("a: >\n  b\n  c", "b c"),
            ("a: |", ""),
        ] {
            assert_eq!(documents(text).unwrap(), [json!({"a": value})], "{text:?}");
        }
    }

    #[test]
    fn alias_bombs_and_deep_nesting_are_rejected() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..12 {
            let inner = vec![format!("*a{}", level - 1); 10].join(", ");
            text += &format!("a{level}: &a{level} [{inner}]\n");
        }
        assert_eq!(documents(&text).unwrap_err().to_string(), "yaml: document contains excessive aliasing");
        assert!(documents(&"[".repeat(100_000)).unwrap_err().to_string().contains("max depth"));
    }

    #[test]
    fn aliases_are_limited_in_bytes() {
        let aliased = |value: &str, count: usize| format!("a: &a {value}\nb: [{}*a]\n", "*a,".repeat(count));
        let error = read(aliased(&"x".repeat(100_000), 4000).as_bytes()).unwrap_err().to_string();
        assert_eq!(error, "yaml: document contains excessive aliasing: aliases may expand to 4194304 bytes");
        assert_eq!(read(aliased(&"x".repeat(2000), 99).as_bytes()).unwrap().0["b"][99], "x".repeat(2000));
        let merges =
            format!("e: &e {{}}\nm: &m {{<<: [{}*e]}}\nl: [{}*m]", "*e,".repeat(9999), "*m,".repeat(9999));
        assert!(documents(&merges).unwrap_err().to_string().contains("excessive aliasing"));
    }

    #[test]
    fn chained_merges_are_limited_in_depth() {
        let chain: String = (1..20_000).map(|at| format!(", &a{at} {{<<: *a{}}}", at - 1)).collect();
        assert!(documents(&format!("<<: [&a0 {{}}{chain}]")).unwrap_err().to_string().contains("max depth"));
    }

    #[test]
    fn tag_directives_are_limited() {
        assert_eq!(documents("%TAG !e! tag:yaml.org,2002:\n--- !e!str 1").unwrap(), [json!("1")]);
        let many: String = (0..101).map(|at| format!("%TAG !t{at}! x\n")).collect();
        let wide: Vec<u8> =
            "\u{feff}".encode_utf16().chain(many.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for text in [many.as_bytes(), &wide] {
            assert_eq!(read(text).unwrap_err().to_string(), "yaml: more than 100 %TAG directives");
        }
        let error = documents(&format!("%TAG ! {}\n--- !a b", "x".repeat(1025))).unwrap_err();
        assert_eq!(error.to_string(), "yaml: a %TAG prefix is longer than 1024 bytes");
    }

    #[test]
    fn only_single_objects_are_limited_in_size() {
        let text = format!("[{}]", "[0],".repeat(200_000));
        assert!(read(text.as_bytes()).unwrap_err().to_string().contains("at most 200000 non-empty"));
        assert_eq!(documents(&text).unwrap()[0][199_999], json!([0]));
        let deep = "[".repeat(121) + &"]".repeat(121);
        assert_eq!(read(deep.as_bytes()).unwrap_err().to_string(), "yaml: exceeded max depth of 120");
        assert_eq!(crate::depth(&documents(&deep).unwrap()[0]), 121);
    }
}
