//! S3 credentials, from a Secret or the environment. No instance metadata service or profile file is consulted.

use anyhow::{Context, Result, ensure};
use client::Client;
use rusty_s3::Credentials;

use crate::cluster::{NAMESPACE, record};

/// A Secret apart from the cluster record, which every node can read.
const SECRET: &str = "windlass-backup-s3";
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

pub(crate) async fn from_secret(client: &Client) -> Result<Credentials> {
    let origin = || format!("cannot get S3 credentials from the Secret {NAMESPACE}/{SECRET}");
    let data = record::read_secret(client, SECRET).await.with_context(origin)?;
    let found =
        parse(|name| Some(String::from_utf8_lossy(&data.get(name)?.0).into_owned())).with_context(origin)?;
    found.with_context(|| format!("{}: create it with the keys {KEY_ID} and {SECRET_KEY}", origin()))
}

/// The credentials in the environment, if it has any.
pub(crate) fn from_environment() -> Result<Option<Credentials>> {
    parse(|name| std::env::var(name).ok())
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
