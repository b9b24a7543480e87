//! Removes secrets from text: the values that wladm knows, and whatever has the form of a credential.

mod patterns;

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::machine::PKI;
use crate::node::host::Host;

const REDACTED: &str = "[REDACTED]";
/// A shorter value would match all over a log, which gives it away.
const MIN_VALUE_BYTES: usize = 4;
/// Shorter values of Secrets are mostly ports, booleans and names.
const MIN_SECRET_BYTES: usize = 8;
const MAX_VALUE_BYTES: usize = 4 << 10;
/// Fields that sit beside credentials, in the configuration or a Secret, and that a reader of logs needs.
const PUBLIC_FIELDS: [&str; 9] = [
    "noProxy",
    "username",
    "bucket",
    "region",
    "prefix",
    "namespace",
    "windlass-node",
    "expiration",
    "auth-extra-groups",
];

/// Known secret values by their first bytes.
#[derive(Default)]
pub struct Redactor(HashMap<[u8; MIN_VALUE_BYTES], BTreeSet<Vec<u8>>>);

impl Redactor {
    /// Knows the host's keys, and every value that `Config::remove_secrets` removes.
    pub fn for_host(host: &Host) -> Result<Self> {
        let (mut redactor, mut public) = (Self::default(), host.cluster.config.clone());
        public.remove_secrets();
        redactor.add_removed(&serde_json::to_value(&host.cluster.config)?, &serde_json::to_value(public)?);
        for path in
            std::fs::read_dir(host.path(PKI)).into_iter().flatten().flatten().map(|entry| entry.path())
        {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("key") => redactor.add_lines(&text),
                Some("yaml") => {
                    patterns::find(&text).into_iter().for_each(|range| redactor.add(&text[range]))
                }
                _ => {}
            }
        }
        Ok(redactor)
    }

    /// Adds a Secret's values of one line, and the credentials within its others.
    pub fn add_secret(&mut self, secret: &Secret) {
        for (_, value) in
            secret.data.iter().flatten().filter(|(key, _)| !PUBLIC_FIELDS.contains(&key.as_str()))
        {
            let text = std::str::from_utf8(&value.0).unwrap_or_default().trim();
            let parts = patterns::find(text).into_iter().map(|range| &text[range]).chain([text]);
            parts
                .filter(|part| part.len() >= MIN_SECRET_BYTES && !part.contains('\n'))
                .for_each(|part| self.add(part));
        }
    }

    /// Replaces each secret in `text` with a marker.
    pub fn redact(&self, text: &str) -> String {
        let mut ranges = patterns::find(text);
        for (at, start) in text.as_bytes().windows(MIN_VALUE_BYTES).enumerate() {
            let Some(candidates) = self.0.get(start) else { continue };
            ranges.extend(longest_prefix(candidates, &text.as_bytes()[at..]).map(|length| at..at + length));
        }
        ranges.sort_by_key(|range| range.start);
        let (mut redacted, mut end) = (String::new(), 0);
        for range in ranges {
            if range.start >= end {
                redacted.extend([&text[end..range.start], REDACTED]);
            }
            end = end.max(range.end);
        }
        redacted + &text[end..]
    }

    /// Adds the strings of `whole` that `public` lacks.
    fn add_removed(&mut self, whole: &Value, public: &Value) {
        match whole {
            Value::String(text) if whole != public => self.add_lines(text),
            Value::Array(items) => {
                items.iter().enumerate().for_each(|(at, item)| self.add_removed(item, &public[at]))
            }
            Value::Object(fields) => {
                if let (Some(user), Some(password)) = (whole["username"].as_str(), whole["password"].as_str())
                {
                    self.add(&format!("{user}:{password}"));
                }
                for (name, value) in fields.iter().filter(|(name, _)| !PUBLIC_FIELDS.contains(&name.as_str()))
                {
                    self.add_removed(value, &public[name]);
                }
            }
            _ => {}
        }
    }

    /// Adds each line, its quoted value if it is TOML, and the password if it is a URL.
    fn add_lines(&mut self, text: &str) {
        for line in
            text.lines().map(str::trim).filter(|line| !(line.starts_with("-----") && line.ends_with("-----")))
        {
            self.add(line);
            let quoted = line
                .split_once(" = ")
                .into_iter()
                .flat_map(|(_, value)| value.split(['"', '\'']).skip(1).step_by(2));
            for part in patterns::find(line).into_iter().map(|range| &line[range]).chain(quoted) {
                self.add(part);
                self.add(part.split_once(':').unwrap_or_default().1);
            }
        }
    }

    /// Adds a value as it is, in base64 and as JSON escapes it.
    fn add(&mut self, value: &str) {
        if !(MIN_VALUE_BYTES..=MAX_VALUE_BYTES).contains(&value.len()) {
            return;
        }
        let json = Value::from(value).to_string();
        for form in [value, &STANDARD.encode(value), &json[1..json.len() - 1]] {
            let start = form.as_bytes().first_chunk().expect("no encoding shortens a value");
            self.0.entry(*start).or_default().insert(form.as_bytes().to_vec());
        }
    }
}

/// Replaces whatever has the form of a credential.
pub fn redact(text: &str) -> String {
    Redactor::default().redact(text)
}

/// The length of the longest of `values` that `text` starts with, found without visiting them all.
fn longest_prefix(values: &BTreeSet<Vec<u8>>, mut text: &[u8]) -> Option<usize> {
    loop {
        let value = values.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()?;
        let shared = value.iter().zip(text).take_while(|(left, right)| left == right).count();
        if shared == value.len() {
            return Some(shared);
        }
        text = &text[..shared];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::keys::{ENCRYPTION, Keys, SEALING_KEY};

    #[test]
    fn credentials_are_found_by_their_form() {
        for (text, expected) in [
            ("é join abcdef.0123456789abcdef.ff00 é", "é join # é"),
            ("got eyJhbGc.eyJzdWI.c2ln-_, twice", "got #, twice"),
            ("via http://u:p@ss@proxy:3128/a@b", "via http://#@proxy:3128/a@b"),
            ("Authorization: Bearer abc def", "Authorization: # # def"),
            (r#"{"password": "a \" b", "user": "u"}"#, r##"{"password": "#", "user": "u"}"##),
            (r#""{\"api_key\":\"a b\"}""#, r##""{\"api_key\":\"#\"}""##),
            ("token=a,password='b c' d", "token=#' d"),
            ("--client-secret=a&b --v=2", "--client-secret=# --v=2"),
            ("a -----BEGIN EC PRIVATE KEY-----\nMHc\n-----END", "a #-----END"),
            (
                "a.conf: invalid type: string \"MARK\", expected a map\nnext",
                "a.conf: invalid type: string #, expected a map\nnext",
            ),
            ("yaml: unknown anchor 'MARK' referenced", "yaml: unknown anchor '#' referenced"),
            (
                r#"{"message":"runc: exec: \"db -pMARK\": executable file not found","b":"c: d"}"#,
                r#"{"message":"runc: exec: #: executable file not found","b":"c: d"}"#,
            ),
            ("Start cri plugin with config {Auth:MARK}", "Start cri plugin with config #"),
            ("--token-auth-file=/a token=", "--token-auth-file=/a token="),
        ] {
            assert_eq!(Redactor::default().redact(text).replace(REDACTED, "#"), expected);
        }
    }

    #[test]
    fn a_word_of_many_credential_names_is_scanned_once() {
        assert_eq!(patterns::find(&"token=".repeat(1000)).len(), 1);
    }

    #[test]
    fn the_longest_known_value_is_redacted() {
        let mut redactor = Redactor::default();
        for value in ["abcde", "abcdef", "abcdefa"] {
            redactor.add(value);
        }
        assert_eq!(redactor.redact("abcdefz abcdez abcdz").replace(REDACTED, "#"), "#z #z abcdz");
    }

    #[test]
    fn the_hosts_keys_and_configured_passwords_are_found_anywhere() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let keys = Keys::create(&host.path(PKI)).unwrap();
        host.cluster.config = serde_yaml::from_str(
            "{registries: {a.example: {username: robot, password: 'hun\"ter2'}},
              proxy: {http: 'http://u:swordfish@p', noProxy: [b.example]}}",
        )
        .unwrap();
        let redactor = Redactor::for_host(&host).unwrap();
        for secret in [
            "hun\"ter2",
            "hun\\\"ter2",
            &STANDARD.encode("robot:hun\"ter2"),
            "swordfish",
            &keys.files[SEALING_KEY],
            keys.files[ENCRYPTION].split('"').nth(1).unwrap(),
            keys.files["ca.key"].lines().nth(2).unwrap(),
        ] {
            assert_eq!(redactor.redact(&format!("x{secret} y")), "x[REDACTED] y");
        }
        let public = "robot a.example b.example cluster.local";
        assert_eq!(redactor.redact(public), public);
    }
}
