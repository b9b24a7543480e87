//! Kubeconfig fields that are not implemented: an error where ignoring one would change the identity
//! of requests, a warning otherwise.

use api::json::JsonExt;
use serde_json::Value;

use super::{Context, Kubeconfig};
use crate::{Config, Error};

/// Responses are never compressed, and extensions are for other tools.
const SUPPORTED: &[&str] = &[
    "server",
    "certificate-authority",
    "certificate-authority-data",
    "client-certificate",
    "client-certificate-data",
    "client-key",
    "client-key-data",
    "token",
    "tokenFile",
    "disable-compression",
    "extensions",
];
const IMPERSONATION: &[&str] = &["as", "as-uid", "as-groups", "as-user-extra"];
const AUTHENTICATION: &[&str] = &["exec", "auth-provider", "username", "password"];

/// A field that is set in one entry of `clusters` or `users`.
#[derive(Clone, Debug)]
pub(super) struct Unsupported {
    kind: &'static str,
    entry: String,
    field: String,
}

impl std::fmt::Display for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "kubeconfig field `{}` of {} {:?} is not supported", self.field, self.kind, self.entry)
    }
}

pub(super) fn find(document: &Value) -> Vec<Unsupported> {
    let mut found = Vec::new();
    for (list, kind) in [("clusters", "cluster"), ("users", "user")] {
        for entry in document[list].items() {
            let name = entry["name"].str();
            for (field, value) in entry[kind].members() {
                if is_set(value) && !SUPPORTED.contains(&field.as_str()) {
                    found.push(Unsupported { kind, entry: name.to_owned(), field: field.clone() });
                }
            }
        }
    }
    found
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) | Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

impl Kubeconfig {
    /// One message for each field that [`Kubeconfig::config`] ignores in this context. Show them to the user.
    pub fn warnings(&self, context: Option<&str>) -> Vec<String> {
        let Ok((context, _)) = self.resolve(context) else { return Vec::new() };
        self.unsupported_in(context).map(|field| format!("{field} and is ignored")).collect()
    }

    /// Fails if `config` would act as somebody other than the context's user.
    pub(super) fn check_identity(&self, context: &Context, config: &Config) -> Result<(), Error> {
        let credentials = &config.credentials;
        // kubectl, too, prefers a token or certificate to a plugin, and runs none for plain HTTP.
        let needs_credentials = config.server.starts_with("https:")
            && credentials.certificate.is_none()
            && credentials.token.as_deref().is_none_or(str::is_empty)
            && credentials.token_file.is_none();
        for one in self.unsupported_in(context) {
            if IMPERSONATION.contains(&one.field.as_str()) {
                return Err(Error::Config(format!("{one}: use the impersonated user's own credentials")));
            }
            if needs_credentials && AUTHENTICATION.contains(&one.field.as_str()) {
                return Err(Error::Config(format!(
                    "{one}: use a token or a client certificate. To put a short-lived token into a copy of the file, \
                     run `wlctl --kubeconfig COPY config set-credentials USER --token TOKEN`"
                )));
            }
        }
        Ok(())
    }

    fn unsupported_in(&self, context: &Context) -> impl Iterator<Item = &Unsupported> {
        let used = [("cluster", &context.cluster), ("user", &context.user)];
        self.unsupported.iter().filter(move |one| used.contains(&(one.kind, &one.entry)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cluster: &str, user: &str) -> Kubeconfig {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!(
            "current-context: x\ncontexts: [{{name: x, context: {{cluster: c, user: u}}}}]\n\
             clusters: [{{name: c, cluster: {{server: 'https://localhost', {cluster}}}}}]\n\
             users: [{{name: u, user: {{{user}}}}}, {{name: unused, user: {{as: root}}}}]\n"
        );
        std::fs::write(&file, text).unwrap();
        Kubeconfig::read(file.path()).unwrap()
    }

    #[test]
    fn a_field_that_decides_the_identity_is_rejected_by_name() {
        for (user, field) in [
            ("token: t, as: viewer", "`as`"),
            ("token: t, as-groups: [dev]", "`as-groups`"),
            ("exec: {command: login}", "`exec`"),
            ("auth-provider: {name: oidc}", "`auth-provider`"),
        ] {
            let error = read("", user).config(None).unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
            assert_eq!(error.contains("set-credentials"), !user.starts_with("token"), "{error}");
        }
    }

    #[test]
    fn other_fields_are_named_in_a_warning() {
        for (cluster, user, field) in [
            ("proxy-url: 'http://localhost'", "", "`proxy-url`"),
            ("tls-server-name: api, insecure-skip-tls-verify: false", "as: ''", "`tls-server-name`"),
            ("insecure-skip-tls-verify: true", "", "`insecure-skip-tls-verify`"),
            ("", "token: t, exec: {command: login}", "`exec`"),
        ] {
            let kubeconfig = read(cluster, user);
            kubeconfig.config(None).unwrap();
            let warnings = kubeconfig.warnings(None);
            assert!(matches!(&warnings[..], [one] if one.contains(field)), "{warnings:?}");
        }
    }
}
