//! Clients that act as service accounts, with tokens from the TokenRequest API, as upstream's
//! `DynamicControllerClientBuilder`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::kubeconfig::KubeconfigArgs;
use crate::transport::{EventStream, Transport, Write};
use crate::typed::{decode, encode};
use crate::{Client, Credentials, Error, Key, ListOptions, Page, Raw, Target, WriteOptions};

/// The requested token lifetime. A token is replaced halfway through the lifetime it was granted.
const TOKEN_SECONDS: u64 = 3600;

/// Creates clients that act as service accounts. They share one connection, which presents no client certificate:
/// that would take precedence over a token.
#[derive(Clone, Debug)]
pub struct ServiceAccounts {
    anonymous: Client,
}

impl ServiceAccounts {
    /// Takes server and CA from the kubeconfig, as [`KubeconfigArgs::client`] does. Needs a tokio runtime.
    pub fn new(args: &KubeconfigArgs, name: &str) -> Result<Self, Error> {
        Ok(Self { anonymous: args.client_with(name, |_| Credentials::default())? })
    }

    /// A client that acts as `account`. With its first call `issuer` requests a token, and creates the account if
    /// it is missing. If `issuer` is a leader's client, this one too writes only while the lease is held.
    pub fn client(&self, issuer: &Client, account: Key) -> Client {
        let sender = self.anonymous.clone().fenced_like(issuer);
        let account = Account { key: account, issuer: issuer.clone(), sender, token: Mutex::default() };
        self.anonymous.clone().with_transport(Arc::new(AccountTransport(Arc::new(account))))
    }
}

struct Account {
    key: Key,
    issuer: Client,
    /// Sends the requests. It has the fence, so that the fence is checked after the wait for a token.
    sender: Client,
    /// The current token, and when to replace it.
    token: Mutex<Option<(String, Instant)>>,
}

impl Account {
    /// Returns a token that is neither due for replacement nor the `rejected` one.
    async fn token(&self, rejected: Option<&str>) -> Result<String, Error> {
        let mut known = self.token.lock().await;
        if let Some((token, due)) = &*known
            && Instant::now() < *due
            && rejected != Some(token.as_str())
        {
            return Ok(token.clone());
        }
        // Not the server's own error: a 404 or 409 would pass for the response to the call that needs the token.
        let issued = self.issue().await.map_err(|error| {
            Error::Config(format!("cannot get a token for the service account {}: {error}", self.key))
        })?;
        Ok(known.insert(issued).0.clone())
    }

    async fn issue(&self) -> Result<(String, Instant), Error> {
        let Key { namespace, name } = &self.key;
        let target = Target::of::<ServiceAccount>().in_namespace(namespace).named(name).sub("token");
        let request = encode(&json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"expirationSeconds": TOKEN_SECONDS},
        }));
        let (started, options) = (Instant::now(), WriteOptions::default());
        let response = match self.issuer.create(&target, request.clone(), &options).await {
            Err(error) if error.is_not_found() => {
                self.create().await?;
                self.issuer.create(&target, request, &options).await?
            }
            response => response?,
        };
        let response: Value = decode(&response)?;
        let token = response["status"]["token"].as_str();
        let token = token.ok_or_else(|| Error::Protocol("a TokenRequest without a token".to_owned()))?;
        let seconds = response["spec"]["expirationSeconds"].as_u64().unwrap_or(TOKEN_SECONDS);
        Ok((token.to_owned(), started + Duration::from_secs(seconds.min(TOKEN_SECONDS)) / 2))
    }

    async fn create(&self) -> Result<(), Error> {
        let Key { namespace, name } = self.key.clone();
        let metadata = ObjectMeta { name: Some(name), namespace: Some(namespace), ..Default::default() };
        let (api, account) = (self.issuer.api(), ServiceAccount { metadata, ..Default::default() });
        match api.create(&account).await {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        }
    }
}

struct AccountTransport(Arc<Account>);

/// Omits the token.
impl fmt::Debug for AccountTransport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("AsAccount").field(&self.0.key).finish()
    }
}

impl AccountTransport {
    /// Calls `send`, and once more with a new token after a 401: nothing was done, and the account or the signing key
    /// was replaced.
    fn call<T, F>(
        &self,
        send: impl Fn(Client) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'static, Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let account = self.0.clone();
        Box::pin(async move {
            let token = account.token(None).await?;
            match send(account.sender.with_token(&token)).await {
                Err(error) if error.code() == Some(401) => {}
                result => return result,
            }
            let token = account.token(Some(&token)).await?;
            send(account.sender.with_token(&token)).await
        })
    }
}

impl Transport for AccountTransport {
    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        let target = target.clone();
        self.call(move |client| {
            let target = target.clone();
            async move { client.get(&target).await }
        })
    }

    fn list(&self, target: &Target, options: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let request = (target.clone(), options.clone());
        self.call(move |client| {
            let (target, options) = request.clone();
            async move { client.list(&target, &options).await }
        })
    }

    fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> BoxFuture<'static, Result<EventStream, Error>> {
        let request = (target.clone(), options.clone());
        self.call(move |client| {
            let (target, options) = request.clone();
            async move { client.watch(&target, &options).await }
        })
    }

    fn write(
        &self,
        target: &Target,
        write: Write,
        options: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        let WriteOptions { field_manager, dry_run, field_validation, force } = *options;
        let request = (target.clone(), write, field_manager.to_owned(), field_validation.to_owned());
        self.call(move |client| {
            let (target, write, manager, validation) = request.clone();
            async move {
                let options =
                    WriteOptions { field_manager: &manager, dry_run, field_validation: &validation, force };
                client.write(&target, write, &options).await
            }
        })
    }

    fn document(&self, path: &str, accept: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        let request = (path.to_owned(), accept.to_owned());
        self.call(move |client| {
            let (path, accept) = request.clone();
            async move { client.document(&path, &accept).await }
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::*;
    use crate::fence::Fence;
    use crate::tests::Mock;

    #[tokio::test(start_paused = true)]
    async fn a_token_is_replaced_halfway_through_its_life_or_once_it_is_rejected() {
        let (issuer, key) = (Mock::default().client(), Key::new("a", "b"));
        let account = Account { key, sender: issuer.clone(), issuer, token: Mutex::default() };
        // The mock grants ten minutes.
        for (seconds, rejected, expected) in
            [(0, None, "1"), (299, None, "1"), (2, None, "2"), (0, Some("2"), "3"), (0, Some("2"), "3")]
        {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(account.token(rejected).await.unwrap(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_fence_of_the_issuer_stops_writes_with_a_token_at_hand() {
        let (mock, fence) = (Mock::default(), Arc::new(Fence::default()));
        fence.open_until(Instant::now() + Duration::from_secs(10));
        let accounts = ServiceAccounts { anonymous: mock.client() };
        let pods = accounts.client(&mock.client().with_fence(fence), Key::new("a", "b")).api::<Pod>();
        let pod = pods.create(&Pod::default()).await.unwrap();
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(pods.update(&pod).await.unwrap_err().to_string().starts_with("write not sent"));
        assert_eq!(mock.state().writes, 2, "the token and the pod");
    }
}
