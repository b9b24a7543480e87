//! Reconciles each TLS Secret that annotated Ingresses name, and that of the default certificate.
//!
//! Reads Ingresses, IngressClasses, and the Secrets that it created. New certificates have a queue and workers of their
//! own, so that a renewal does not wait behind them.

mod issue;
mod order_queue;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Client, EventType, Index, Informer, Key, Next, Recorder, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use process::{Backoff, Drain};
use tokio::sync::Mutex;

use self::order_queue::OrderQueue;
use crate::certificate::{Certificate, MANAGED_BY, Plan, RENEWAL_ERROR, is_managed};
use crate::challenges::Challenges;
use crate::dns::{Journal, Sweeper};
use crate::error::{Error, one_line};
use crate::host_locks::HostLocks;
use crate::methods::RecentFallbacks;
use crate::options::{Options, Policy};
use crate::request::{self, Context, Request, annotation};

const NAME: &str = "acme-controller";
const WORKERS: usize = 4;
/// Paces the reconciles of a Secret that fails. Whether one may call the CA is up to the rate limits.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(10));
/// Timers do not follow a suspended host or a corrected clock.
const MAX_SLEEP: Duration = Duration::from_hours(1);

/// Runs the controller until the drain begins. `client` makes the live reads and the writes, and `shared` may list and
/// watch everything. Namespaces for which `is_skipped` holds get no certificates.
pub fn start(
    client: Client,
    shared: &Client,
    options: Options,
    policy: Policy,
    is_skipped: Box<dyn Fn(&str) -> bool + Send + Sync>,
    drain: &Drain,
) {
    let renewals = OrderQueue::default();
    let queue = renewals.keys.clone();
    let changed = queue.clone();
    let ingresses = Informer::<Ingress>::new(shared).without_managed_fields().on_change(move |change| {
        let sides = change.old.iter().chain(&change.new);
        sides.flat_map(|ingress| request::secrets(ingress)).for_each(|key| changed.add(key));
    });
    let ingresses = ingresses.start(drain);
    let (changed, all) = (queue.clone(), ingresses.clone());
    let classes = Informer::<IngressClass>::new(shared).on_change(move |change| {
        let name = client::Object::name(&**change.object());
        let is_default = change.old.iter().chain(&change.new).any(|class| request::is_default(class));

        let mut affected = all.list();
        affected.retain(|ingress| request::class_name(ingress).map_or(is_default, |class| class == name));
        affected.iter().flat_map(|ingress| request::secrets(ingress)).for_each(|key| changed.add(key));
    });
    let changed = queue.clone();
    let secrets = Informer::<Secret>::new(shared)
        .labels(&format!("{}={}", MANAGED_BY.0, MANAGED_BY.1))
        .on_change(move |change| {
            let [old, new] = [&change.old, &change.new]
                .map(|side| side.as_ref().map(|secret| (&secret.data, annotation(&**secret, RENEWAL_ERROR))));
            // Recording a failure must not cut its back-off short.
            if !old.zip(new).is_some_and(|(old, new)| old.0 == new.0 && old.1 != new.1 && new.1.is_some()) {
                changed.add(client::Object::key(&**change.object()));
            }
        });
    queue.add(request::default_secret());
    let controller = Arc::new(Controller {
        by_secret: ingresses
            .index_many(|ingress| request::secrets(ingress).iter().map(Key::to_string).collect()),
        classes: classes.start(drain),
        secrets: secrets.start(drain),
        challenges: Challenges::new(client.clone(), shared, options.http_port, drain),
        recorder: Recorder::new(shared, NAME, "", drain),
        failures: parking_lot::Mutex::default(),
        renewals,
        new_orders: OrderQueue::default(),
        journal: Arc::new(Journal::new(client.clone())),
        recent_fallbacks: parking_lot::Mutex::default(),
        drain: drain.clone(),
        shared: shared.clone(),
        secret_locks: HostLocks::default(),
        host_locks: HostLocks::default(),
        account_lock: Mutex::default(),
        history_lock: Mutex::default(),
        client,
        options,
        policy,
        is_skipped,
    });

    let sweeping = controller.clone();
    drain.spawn_until_drain("acme-sweeper", async move {
        let Controller { client, journal, policy, host_locks, recorder, .. } = &*sweeping;
        Sweeper { client, journal, zones: &policy.zones, host_locks, recorder }.run().await;
    });

    let running = drain.clone();
    drain.spawn_until_drain(NAME, async move {
        tokio::join!(ingresses.synced(), controller.classes.synced(), controller.secrets.synced());
        for queue in [&queue, &controller.new_orders.keys] {
            let reporter = controller.clone();
            queue.supervise(move |key, failure| {
                let ingresses = reporter.by_secret.get(&key.to_string());
                let subjects = Vec::from_iter(ingresses.iter().map(|ingress| client::reference(&**ingress)));
                reporter.report(
                    &subjects,
                    EventType::Warning,
                    failure.reason(),
                    &format!("{NAME}: {failure}"),
                );
            });
        }
        let issuer = controller.clone();
        controller
            .new_orders
            .keys
            .run("acme-new-orders", WORKERS, &running, move |key| Box::pin(issuer.clone().sync_new(key)));
        queue.run(NAME, WORKERS, &running, move |key| Box::pin(controller.clone().sync(key)));
    });
}

struct Controller {
    client: Client,
    shared: Client,
    drain: Drain,
    renewals: OrderQueue,
    new_orders: OrderQueue,
    options: Options,
    policy: Policy,
    is_skipped: Box<dyn Fn(&str) -> bool + Send + Sync>,
    by_secret: Index<Ingress>,
    classes: Cache<IngressClass>,
    secrets: Cache<Secret>,
    challenges: Challenges,
    journal: Arc<Journal>,
    recent_fallbacks: parking_lot::Mutex<RecentFallbacks>,
    recorder: Recorder,
    /// Consecutive failures of the Secrets that are still requested.
    failures: parking_lot::Mutex<HashMap<Key, u32>>,
    /// Keeps the two queues from ordering for one Secret at once.
    secret_locks: HostLocks,
    host_locks: HostLocks,
    account_lock: Mutex<()>,
    history_lock: Mutex<()>,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, client::Error> {
        let request = self.request(&key).await?;
        for (subject, problem) in &request.problems {
            self.recorder.event(subject.clone(), EventType::Warning, "InvalidCertificateRequest", problem);
        }
        if request.hosts.is_empty() {
            self.failures.lock().remove(&key);
            self.set_renewal_error(&key, request.problems.first().map(|(_, problem)| one_line(problem)))
                .await;
            // Events expire, and cert-manager may be removed.
            return Ok(if self.by_secret.count(&key.to_string()) > 0 {
                Next::After(MAX_SLEEP)
            } else {
                Next::Wait
            });
        }
        let secret = self.secrets.get(&key);
        let plan = self.plan(secret.as_deref(), &request.hosts);
        if let Plan::Issue(_) = plan {
            self.new_orders.keys.add(key.clone());
        }
        match plan {
            Plan::Renew(_) => Ok(self.run_order(key, request, true).await),
            Plan::Issue(None) => Ok(Next::After(MAX_SLEEP)),
            Plan::Issue(Some(due)) | Plan::Wait(due) => {
                let loses_hosts = self.plan(secret.as_deref(), &request.left_out) != Plan::Issue(None);
                let cause = "the renewal will drop a wildcard that acme.zones no longer allows";
                self.set_renewal_error(&key, loses_hosts.then(|| cause.to_owned())).await;
                Ok(Next::After(time_until(due).min(MAX_SLEEP)))
            }
        }
    }

    async fn sync_new(self: Arc<Self>, key: Key) -> Result<Next, client::Error> {
        let request = self.request(&key).await?;
        if request.hosts.is_empty() {
            self.failures.lock().remove(&key);
            return Ok(Next::Wait);
        }
        Ok(self.run_order(key, request, false).await)
    }

    async fn run_order(self: &Arc<Self>, key: Key, request: Request, is_renewal: bool) -> Next {
        let queue = if is_renewal { &self.renewals } else { &self.new_orders };
        let controller = self.clone();
        let secret = key.clone();
        let order = async move { controller.order(&secret, &request, is_renewal).await };
        queue.run(key, &self.drain, Box::pin(order)).await
    }

    /// Orders a certificate, and reports a failure. After a success, the Secret's change queues it again.
    async fn order(&self, key: &Key, request: &Request, is_renewal: bool) -> Next {
        let secret = [key.to_string()].into();
        let _ordering = self.secret_locks.lock(&secret, is_renewal).await;
        let failures = self.failures.lock().remove(key).unwrap_or(0).saturating_add(1);
        let result = self.ensure_certificate(key, request, is_renewal).await;
        self.challenges.clean_up(key).await;
        let Err(error) = result else { return if is_renewal { Next::After(MAX_SLEEP) } else { Next::Wait } };
        // The next leader orders again, and `wladm status` has no failure to report.
        if matches!(error, Error::Shutdown) {
            return Next::Wait;
        }

        let denial = request.denial.as_ref().map(|denial| format!(" (by HTTP-01, since {denial})"));
        let cause = one_line(&(process::error_chain(&error) + &denial.unwrap_or_default()));
        self.report(
            &request.subjects,
            EventType::Warning,
            error.reason(),
            &format!("Secret {}: {cause}", key.name),
        );
        self.failures.lock().insert(key.clone(), failures);
        let mut delay = RETRY.delay(failures);
        if let Error::Delayed { until, .. } = error {
            delay = delay.min(time_until(until));
            // The failure says more than the back-off after it.
            if self.renewal_error(key).is_some() {
                return Next::After(delay);
            }
        } else {
            tracing::warn!(secret = %key, cause, "no ACME certificate was issued; retrying");
        }
        // Replacing another CA's certificate is a new order, but the old one expires all the same.
        if is_renewal || self.plan(self.secrets.get(key).as_deref(), &request.hosts) == Plan::Issue(None) {
            self.set_renewal_error(key, Some(cause)).await;
        }
        Next::After(delay)
    }

    async fn request(&self, key: &Key) -> Result<Request, client::Error> {
        let Policy { zones, default_certificate, cert_manager_issuers, .. } = &self.policy;
        if !default_certificate.is_empty() && *key == request::default_secret() {
            return Ok(Request::for_default(default_certificate, zones));
        }
        if (self.is_skipped)(&key.namespace) {
            return Ok(Request::default());
        }
        let ingresses = self.by_secret.get(&key.to_string());
        let has_issuer = ingresses.iter().any(|ingress| request::issuer(ingress).is_some());
        let has_cert_manager = has_issuer && self.has_cert_manager().await?;
        let context =
            Context { classes: &self.classes.list(), zones, cert_manager_issuers, has_cert_manager };
        Ok(Request::new(&key.name, ingresses, &context))
    }

    fn plan(&self, secret: Option<&Secret>, hosts: &BTreeSet<String>) -> Plan {
        let present = secret.and_then(|secret| Certificate::from_secret(secret, &self.options.directory));
        Plan::new(present, hosts, Timestamp::now())
    }

    fn renewal_error(&self, key: &Key) -> Option<String> {
        annotation(&*self.secrets.get(key)?, RENEWAL_ERROR).map(str::to_owned)
    }

    async fn set_renewal_error(&self, key: &Key, cause: Option<String>) {
        let Some(secret) = self.secrets.get(key) else { return };
        // A Secret that cert-manager has taken over only loses the annotation.
        let cause = cause.filter(|_| is_managed(&secret));
        if cause.as_deref() == annotation(&*secret, RENEWAL_ERROR) {
            return;
        }
        let mut secret = Secret::clone(&secret);
        let annotations = secret.metadata.annotations.get_or_insert_default();
        annotations.remove(RENEWAL_ERROR);
        annotations.extend(cause.map(|cause| (RENEWAL_ERROR.to_owned(), cause)));
        match self.client.api().update(&secret).await.map_err(client::Error::redacted) {
            Ok(written) => self.secrets.observe_owned(written),
            Err(error) => tracing::warn!(secret = %key, %error, "cannot record the state of an ACME renewal"),
        }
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

    fn report(&self, subjects: &[ObjectReference], kind: EventType, reason: &str, message: &str) {
        for subject in subjects {
            self.recorder.event(subject.clone(), kind, reason, message);
        }
    }
}

fn time_until(time: Timestamp) -> Duration {
    time.duration_since(Timestamp::now()).try_into().unwrap_or_default()
}
