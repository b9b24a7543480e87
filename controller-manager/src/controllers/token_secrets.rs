//! Secrets of type `kubernetes.io/service-account-token`: fills in token, namespace and CA, and deletes those whose
//! service account is gone. Upstream: `TokensController` (`syncSecret`).
//!
//! Reads Secrets of that type and their service accounts.

use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Change, Error, Key, Next, Object, WorkQueue, reference};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use process::Reloading;

use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::token_signer::Signer;
use crate::{annotations, live};

const NAME: &str = "serviceaccount-token-controller";
const WORKERS: usize = 2;
const RECHECK_DELAY: Duration = Duration::from_secs(10);
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(super) fn register(setup: &mut Setup) {
    let (queue, deleted) = (WorkQueue::new(), WorkQueue::new());
    let (changed, gone) = (queue.clone(), deleted.clone());
    let mut informer = Secret::informer(&setup.client).fields("type=kubernetes.io/service-account-token");
    informer.add_event_handler(move |change| {
        if change.new.is_some() { &changed } else { &gone }.add(change.object().key())
    });
    let by_account = informer.cache().index_many(|secret| {
        Vec::from_iter(
            annotation(secret, ACCOUNT_NAME).map(|name| Key::new(secret.namespace(), name).to_string()),
        )
    });
    setup.watch(&queue, move |change: &Change<ServiceAccount>, queue, _| {
        by_account.get(&change.object().key().to_string()).iter().for_each(|secret| queue.add(secret.key()));
    });
    let ca = setup.flags.root_ca();
    if let Some(ca) = ca.clone() {
        let (changed, secrets) = (queue.clone(), informer.cache());
        setup.on_reload(ca, move || secrets.list().iter().for_each(|secret| changed.add(secret.key())));
    }
    let controller = Controller {
        ctx: setup.context(NAME),
        cache: informer.cache(),
        signer: setup.flags.token_signer.clone(),
        ca,
    };
    let (drain, secrets, controller) = (setup.drain.clone(), informer.cache(), Arc::new(controller));
    setup.when_synced(move || drop(informer.start(&drain)));
    let subject = move |_: &_, key: &_| secrets.get(key).as_deref().map(reference);
    setup.workers(NAME, WORKERS, &queue).sync_keys(subject, controller.clone(), Controller::sync);
    setup.workers("serviceaccount-token-references", 1, &deleted).sync_keys(
        |_, _| None,
        controller,
        Controller::unlink,
    );
}

fn annotation<'a>(secret: &'a Secret, name: &str) -> Option<&'a str> {
    annotations::get(secret, name).filter(|value| !value.is_empty())
}

fn has(secret: &Secret, key: &str) -> bool {
    secret.data.as_ref().and_then(|data| data.get(key)).is_some_and(|value| !value.0.is_empty())
}

/// The Secret as it should be. A token that it already has is kept.
fn filled(
    secret: &Secret,
    account: &ServiceAccount,
    signer: &Signer,
    ca: Option<&str>,
) -> Result<Secret, Error> {
    let mut filled = secret.clone();
    let data = filled.data.get_or_insert_default();
    let mut set = |key: &str, value: &str| data.insert(key.to_owned(), ByteString(value.into()));
    if !has(secret, "token") {
        set("token", &signer.token(account, secret.name())?);
    }
    if !has(secret, "namespace") {
        set("namespace", secret.namespace());
    }
    if let Some(ca) = ca {
        set("ca.crt", ca);
    }
    filled
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(ACCOUNT_UID.to_owned(), account.uid().to_owned());
    Ok(filled)
}

struct Controller {
    ctx: Context,
    cache: Cache<Secret>,
    signer: Option<Reloading<Signer>>,
    ca: Option<Reloading<String>>,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(secret) = self.cache.get(&key).filter(|secret| !secret.is_terminating()) else {
            return Ok(Next::Wait);
        };
        let Some(name) = annotation(&secret, ACCOUNT_NAME) else { return Ok(Next::Wait) };
        let warn = |message: &str| self.ctx.warn(&*secret, "TokenNotIssued", message);
        let Some(signer) = &self.signer else {
            if !has(&secret, "token") {
                warn("the controller manager runs without --service-account-private-key-file");
            }
            return Ok(Next::Wait);
        };
        let account = self.ctx.api::<ServiceAccount>().get(&Key::new(&key.namespace, name)).await?;
        let is_meant = |account: &ServiceAccount| {
            annotation(&secret, ACCOUNT_UID).is_none_or(|uid| uid == account.uid())
        };
        let Some(account) = account.filter(is_meant) else {
            self.ctx.api::<Secret>().delete_with(&key, live::if_unchanged(&*secret)).await?;
            if !has(&secret, "token") {
                warn(&format!("deleted, since its service account {name:?} does not exist"));
            }
            return Ok(Next::Wait);
        };
        let ca = self.ca.as_ref().map(Reloading::current);
        let filled = filled(&secret, &account, &signer.current(), ca.as_deref())?;
        if filled.data != secret.data && secret.immutable == Some(true) {
            warn("the Secret is immutable, so its data cannot be filled in");
        } else if filled != *secret {
            self.cache.observe(&self.ctx.api::<Secret>().update(&filled).await?);
        }
        // If a relist skips the account, no event reports its deletion.
        let cached = self.ctx.caches.service_accounts.get(&account.key());
        let is_watched = cached.is_some_and(|cached| cached.uid() == account.uid());
        Ok(if is_watched { Next::Wait } else { Next::After(RECHECK_DELAY) })
    }

    /// Removes a deleted token Secret from the `secrets` of the accounts that list it.
    async fn unlink(self: Arc<Self>, secret: Key) -> Result<Next, Error> {
        let mut steps = Steps::default();
        for account in self.ctx.caches.service_accounts.in_namespace(&secret.namespace) {
            if account.secrets.iter().flatten().all(|listed| listed.name.as_ref() != Some(&secret.name)) {
                continue;
            }
            let mut updated = ServiceAccount::clone(&account);
            if let Some(listed) = &mut updated.secrets {
                listed.retain(|listed| listed.name.as_ref() != Some(&secret.name));
            }
            if self.ctx.api::<Secret>().get(&secret).await?.is_none() {
                steps.record(self.ctx.update(&updated).await)?;
            }
        }
        steps.finish().map(|()| Next::Wait)
    }
}
