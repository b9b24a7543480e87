//! The cluster's account at the CA, kept in a Secret of `kube-system` for each directory.

use client::{Client, Key};
use instant_acme::{Account, NewAccount};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use crate::error::Error;
use crate::options::Options;
use crate::transport::Transport;

const ENTRY: &str = "account.json";
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Opens the stored account and updates its contact. Registers one if there is none, or the CA does not know it.
pub(crate) async fn open(
    client: &Client,
    options: &Options,
    transport: &Transport,
) -> Result<Account, Error> {
    let hash = process::fnv::hash64(options.directory.as_bytes());
    let key = Key::new("kube-system", format!("windlass-acme-account-{hash:016x}"));
    let builder = || Account::builder_with_http(Box::new(transport.clone()));
    let contact = options.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact = &Vec::from_iter(contact.as_deref());
    let secrets = client.api::<Secret>();
    let stored = secrets.get(&key).await?;
    if let Some(secret) = &stored {
        // The parser's message could quote the key.
        let credentials =
            secret.data.as_ref().and_then(|data| serde_json::from_slice(&data.get(ENTRY)?.0).ok());
        let account =
            builder().from_credentials(credentials.ok_or_else(|| Error::Account(key.clone()))?).await?;
        match account.update_contacts(contact).await {
            Err(instant_acme::Error::Api(problem)) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => {}
            updated => return Ok(updated.map(|()| account)?),
        }
    }
    let new = NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder().create(&new, options.directory.clone(), None).await?;
    let json = serde_json::to_vec(&credentials).expect("credentials have string keys only");
    let (exists, mut secret) = (stored.is_some(), stored.unwrap_or_default());
    (secret.metadata.namespace, secret.metadata.name) = (Some(key.namespace), Some(key.name));
    secret.data = Some([(ENTRY.to_owned(), ByteString(json))].into());
    let written = if exists { secrets.update(&secret).await } else { secrets.create(&secret).await };
    written.map_err(client::Error::redacted)?;
    tracing::info!(account = account.id(), "registered an ACME account");
    Ok(account)
}
