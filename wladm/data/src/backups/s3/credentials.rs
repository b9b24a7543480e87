//! S3 credentials, from a Secret or the environment. No instance metadata service or profile file is consulted.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use client::Client;
use k8s_openapi::ByteString;
use rusty_s3::Credentials;
use wladm_host::cluster::{NAMESPACE, record};

/// A Secret apart from the cluster record, which every node can read.
const SECRET: &str = "windlass-backup-s3";
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

pub(crate) async fn from_secret(client: &Client) -> Result<Credentials> {
    let origin = || format!("cannot get S3 credentials from the Secret {NAMESPACE}/{SECRET}");
    let data = record::read_secret(client, SECRET).await.with_context(origin)?;
    let found = from_data(&data).with_context(origin)?;
    found.with_context(|| format!("{}: create it with the keys {KEY_ID} and {SECRET_KEY}", origin()))
}

/// The credentials in the environment, if it has any.
pub(crate) fn from_environment() -> Result<Option<Credentials>> {
    parse(|name| std::env::var(name).ok())
}

fn from_data(data: &BTreeMap<String, ByteString>) -> Result<Option<Credentials>> {
    let mut values = BTreeMap::new();
    for name in [KEY_ID, SECRET_KEY, TOKEN] {
        let Some(value) = data.get(name) else { continue };
        let text = input::decode(&value.0).context(name)?;
        values.insert(name, unquote(text.trim()).unwrap_or(text));
    }
    parse(|name| values.get(name).cloned())
}

/// What the shell makes of a value in quotes; `None` for any other value. One file is given both to the shell and to
/// `--from-env-file`, which keeps the quotes.
fn unquote(value: &str) -> Option<String> {
    let mut characters = value.chars().peekable();
    let quote = characters.next_if(|first| matches!(first, '"' | '\''))?;

    let mut text = String::new();
    loop {
        match characters.next()? {
            character if character == quote => break,
            '\\' if quote == '"' => {
                text.push(characters.next_if(|next| "$`\"\\".contains(*next)).unwrap_or('\\'))
            }
            character => text.push(character),
        }
    }

    let rest = String::from_iter(characters);
    let is_comment = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
    (rest.is_empty() || is_comment).then_some(text)
}

fn parse(entry: impl Fn(&str) -> Option<String>) -> Result<Option<Credentials>> {
    // A Secret made with --from-file has the file's final newline.
    let read = |name| entry(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
    let [id, secret, token] = [KEY_ID, SECRET_KEY, TOKEN].map(read);
    ensure!(id.is_some() == secret.is_some(), "only one of {KEY_ID} and {SECRET_KEY} is set");
    Ok(id.zip(secret).map(|(id, secret)| match token {
        Some(token) => Credentials::new_with_token(id, secret, token),
        None => Credentials::new(id, secret),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secrets_quoted_values_mean_what_they_do_in_the_shell() {
        for (stored, expected) in [
            ("a/b+c\n", "a/b+c"),
            (r#""a/b+c""#, "a/b+c"),
            (r"'a\$b'", r"a\$b"),
            (r#""a\$b\"c\d" # staging"#, r#"a$b"c\d"#),
            (r#""a"b"#, r#""a"b"#),
            ("'a", "'a"),
        ] {
            let data = [(KEY_ID, "'id'"), (SECRET_KEY, stored), (TOKEN, "\"\"")];
            let data = data.map(|(name, value)| (name.to_owned(), ByteString(value.into())));

            let found = from_data(&data.into()).unwrap().unwrap();

            assert_eq!((found.key(), found.secret(), found.token()), ("id", expected, None));
        }
    }
}
