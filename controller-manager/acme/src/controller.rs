//! Reconciles each TLS Secret that annotated Ingresses name.
//!
//! Reads Ingresses, IngressClasses, and the Secrets that it created.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{
    Cache, Client, EventType, Index, Informer, Key, Next, Recorder, Target, WorkQueue, WriteOptions,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use process::{Backoff, Drain, Reloading};
use tokio::sync::Mutex;

use crate::certificate::{Certificate, MANAGED_BY};
use crate::challenges::Challenges;
use crate::error::Error;
use crate::host_locks::HostLocks;
use crate::options::Options;
use crate::rate_limits::{History, Outcome, Record};
use crate::request::{self, Request};
use crate::transport::Transport;
use crate::{account, order};

const NAME: &str = "acme-controller";
const WORKERS: usize = 2;
const ORDER_TIMEOUT: Duration = Duration::from_mins(6);
/// Paces the reconciles of a Secret that fails. Whether one may call the CA is up to [`History`].
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(10));
/// Attempts to store an issued certificate, paced by [`RETRY`].
const MAX_STORE_ATTEMPTS: u32 = 6;
/// Timers do not follow a suspended host or a corrected clock.
const MAX_SLEEP: Duration = Duration::from_hours(1);

/// Runs the controller until the drain begins. `client` makes the live reads and the writes, and `shared` may list and
/// watch everything. Namespaces for which `is_skipped` holds get no certificates.
pub fn start(
    client: Client,
    shared: &Client,
    options: Options,
    is_skipped: Box<dyn Fn(&str) -> bool + Send + Sync>,
    drain: &Drain,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    let ingresses = Informer::<Ingress>::new(shared).without_managed_fields().on_change(move |change| {
        let sides = change.old.iter().chain(&change.new);
        sides.flat_map(|ingress| request::secrets(ingress)).for_each(|key| changed.add(key));
    });
    let ingresses = ingresses.start(drain);
    let (changed, all) = (queue.clone(), ingresses.clone());
    let classes = Informer::<IngressClass>::new(shared).on_change(move |_| {
        all.list().iter().flat_map(|ingress| request::secrets(ingress)).for_each(|key| changed.add(key));
    });
    let changed = queue.clone();
    let secrets = Informer::<Secret>::new(shared)
        .labels(&format!("{}={}", MANAGED_BY.0, MANAGED_BY.1))
        .on_change(move |change| changed.add(client::Object::key(&**change.object())));
    let controller = Arc::new(Controller {
        by_secret: ingresses
            .index_many(|ingress| request::secrets(ingress).iter().map(Key::to_string).collect()),
        classes: classes.start(drain),
        secrets: secrets.start(drain),
        challenges: Challenges::new(client.clone(), shared, options.http_port, drain),
        recorder: Recorder::new(shared, NAME, "", drain),
        failures: parking_lot::Mutex::default(),
        host_locks: HostLocks::default(),
        account_lock: Mutex::default(),
        history_lock: Mutex::default(),
        client,
        options,
        is_skipped,
    });
    let running = drain.clone();
    drain.spawn_until_drain(NAME, async move {
        tokio::join!(ingresses.synced(), controller.classes.synced(), controller.secrets.synced());
        let reporter = controller.clone();
        queue.supervise(move |key, failure| {
            let ingresses = reporter.by_secret.get(&key.to_string());
            reporter.report(&ingresses, EventType::Warning, failure.reason(), &format!("{NAME}: {failure}"));
        });
        queue.run(NAME, WORKERS, &running, move |key| Box::pin(controller.clone().sync(key)));
    });
}

struct Controller {
    client: Client,
    options: Options,
    is_skipped: Box<dyn Fn(&str) -> bool + Send + Sync>,
    by_secret: Index<Ingress>,
    classes: Cache<IngressClass>,
    secrets: Cache<Secret>,
    challenges: Challenges,
    recorder: Recorder,
    /// Consecutive failures of the Secrets that are still requested.
    failures: parking_lot::Mutex<HashMap<Key, u32>>,
    host_locks: HostLocks,
    account_lock: Mutex<()>,
    history_lock: Mutex<()>,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, client::Error> {
        let failures = self.failures.lock().remove(&key).unwrap_or(0).saturating_add(1);
        if (self.is_skipped)(&key.namespace) {
            return Ok(Next::Wait);
        }
        let request = self.request(&key);
        for (ingress, problem) in &request.problems {
            self.report(
                std::slice::from_ref(ingress),
                EventType::Warning,
                "InvalidCertificateRequest",
                problem,
            );
        }
        if request.hosts.is_empty() {
            return Ok(Next::Wait);
        }
        let result = self.ensure_certificate(&key, &request).await;
        self.challenges.clean_up(&key).await;
        let error = match result {
            Ok(renewal) => return Ok(Next::After(time_until(renewal).min(MAX_SLEEP))),
            Err(error) => error,
        };
        let message = format!("Secret {}: {}", key.name, process::error_chain(&error));
        self.report(&request.ingresses, EventType::Warning, error.reason(), &message);
        let delay = RETRY.delay(failures);
        self.failures.lock().insert(key.clone(), failures);
        if let Error::Delayed { until, .. } = error {
            return Ok(Next::After(time_until(until).min(delay)));
        }
        tracing::warn!(secret = %key, cause = ?message, "no ACME certificate was issued; retrying");
        Ok(Next::After(delay))
    }

    fn request(&self, key: &Key) -> Request {
        Request::new(&key.name, self.by_secret.get(&key.to_string()), &self.classes.list())
    }

    /// Issues a certificate if one is due, and returns the time of the next renewal.
    async fn ensure_certificate(&self, key: &Key, request: &Request) -> Result<Timestamp, Error> {
        let Options { directory, weekly_namespace_limit, .. } = &self.options;
        let hosts = &request.hosts;
        let future_renewal = |secret: Option<&Secret>| {
            Certificate::from_secret(secret?, directory)?
                .renewal_time(hosts)
                .filter(|time| *time > Timestamp::now())
        };
        if let Some(renewal) = future_renewal(self.secrets.get(key).as_deref()) {
            return Ok(renewal);
        }
        let live = self.client.api::<Secret>().get(key).await?;
        if let Some(renewal) = future_renewal(live.as_ref()) {
            return Ok(renewal);
        }
        if live.is_none() && !request.is_explicit && self.has_cert_manager().await? {
            return Err(Error::CertManager);
        }
        // A Secret that a quota or a policy rejects must not cost an order.
        self.write_secret(key, &Certificate::default(), true).await?;
        let order = Record::new(&key.namespace, hosts, Timestamp::now());
        History::load(&self.client, directory).await?.admit(&order, *weekly_namespace_limit)?;
        self.challenges.self_check(key, hosts).await?;
        let renewal = self.issue(key, hosts).await?;
        let message = format!("Secret {}: issued a certificate, to be renewed at {renewal}", key.name);
        self.report(&request.ingresses, EventType::Normal, "CertificateIssued", &message);
        Ok(renewal)
    }

    /// Places an order, which the history has before the CA does, and stores the certificate.
    async fn issue(&self, key: &Key, hosts: &BTreeSet<String>) -> Result<Timestamp, Error> {
        let _ordering = self.host_locks.lock(hosts).await;
        let transport =
            Transport::new(&self.options.ca.as_ref().map(Reloading::current).unwrap_or_default())?;
        let mut order = Record::new(&key.namespace, hosts, Timestamp::now());
        self.record(&order, |history| history.admit(&order, self.options.weekly_namespace_limit)).await?;
        let attempt = async {
            let account = {
                let _registering = self.account_lock.lock().await;
                account::open(&self.client, &self.options, &transport).await?
            };
            let certificate = order::place(&account, hosts, |all| self.challenges.present(key, all)).await?;
            let renewal = certificate.renewal_time(hosts);
            Ok((
                renewal.ok_or(Error::Protocol("sent a certificate that does not match the order"))?,
                certificate,
            ))
        };
        let issued =
            tokio::time::timeout(ORDER_TIMEOUT, attempt).await.unwrap_or(Err(Error::Timeout(ORDER_TIMEOUT)));
        order.outcome = match issued {
            Ok((renewal, _)) => Outcome::Issued { renewal },
            Err(_) => Outcome::Failed { retry_after: transport.retry_after() },
        };
        if let Err(error) = self.record(&order, |_| Ok(())).await {
            tracing::warn!(secret = %key, %error, "cannot record an ACME order's outcome; it counts as failed");
        }
        let (renewal, certificate) = issued?;
        for attempt in 1..MAX_STORE_ATTEMPTS {
            match self.store(key, hosts, &certificate).await {
                Err(Error::Api(_) | Error::SelfCheck(_)) => tokio::time::sleep(RETRY.delay(attempt)).await,
                written => return written.map(|()| renewal),
            }
        }
        self.store(key, hosts, &certificate).await.map(|()| renewal)
    }

    /// Hands over a certificate if its hosts are still the namespace's. An order can take minutes.
    async fn store(
        &self,
        key: &Key,
        hosts: &BTreeSet<String>,
        certificate: &Certificate,
    ) -> Result<(), Error> {
        // The self-check passes for a host that nobody holds.
        if !hosts.is_subset(&self.request(key).hosts) {
            return Err(Error::Withdrawn);
        }
        self.challenges.self_check(key, hosts).await?;
        self.write_secret(key, certificate, false).await
    }

    async fn record(
        &self,
        order: &Record,
        precondition: impl Fn(&History) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _writing = self.history_lock.lock().await;
        let mut history = History::load(&self.client, &self.options.directory).await?;
        precondition(&history)?;
        history.record(order);
        history.save(&self.client).await
    }

    async fn write_secret(&self, key: &Key, certificate: &Certificate, dry_run: bool) -> Result<(), Error> {
        let secret =
            certificate.to_secret(key, self.client.api().get(key).await?, &self.options.directory)?;
        let body = serde_json::to_vec(&secret).expect("API types have string keys only").into();
        let target = Target::of::<Secret>().in_namespace(&key.namespace);
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        let written = match secret.metadata.resource_version {
            Some(_) => self.client.update(&target.named(&key.name), body, &options).await,
            None => self.client.create(&target, body, &options).await,
        };
        // The dry run of a new Secret has no value to quote.
        let is_empty = dry_run && secret.metadata.resource_version.is_none();
        written.map_err(|error| if is_empty { error } else { error.redacted() })?;
        Ok(())
    }

    async fn has_cert_manager(&self) -> Result<bool, client::Error> {
        match self
            .client
            .get(&Target::of::<CustomResourceDefinition>().named("certificates.cert-manager.io"))
            .await
        {
            Err(error) if error.is_not_found() => Ok(false),
            found => found.map(|_| true),
        }
    }

    fn report(&self, ingresses: &[Arc<Ingress>], kind: EventType, reason: &str, message: &str) {
        for ingress in ingresses {
            self.recorder.event(client::reference(&**ingress), kind, reason, message);
        }
    }
}

fn time_until(time: Timestamp) -> Duration {
    time.duration_since(Timestamp::now()).try_into().unwrap_or_default()
}
