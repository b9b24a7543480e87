//! Probes one member: opens and ends its sessions, renews its token, and reports in its status.

use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Client, Error, Informer, Key, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use process::Drain;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, info};

use super::capacity::{NodeCapacity, PodUsage};
use super::credentials::{self, MemberCredentials};
use super::health::FAILURE_THRESHOLD;
use super::session::Dial;
use super::{Capacity, Connect, Fleet, Health, PROBE_PERIOD, Session};
use crate::names::SYSTEM_NAMESPACE;
use crate::resources::{Condition, MemberObject};

/// The minimum interval between token renewals. Clock skew could make each new token seem due.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// How long the lists of nodes and pods may take before probes fail.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const VERSION_PERIOD: Duration = Duration::from_secs(60);

/// What all probers share.
pub(super) struct Context {
    pub(super) fleet: Arc<Fleet>,
    pub(super) hub: Client,
    pub(super) connect: Connect,
    pub(super) members: Cache<MemberObject>,
    pub(super) secrets: Cache<Secret>,
    /// Notified when `members` or `secrets` changes.
    pub(super) inputs: watch::Sender<()>,
}

/// Why a member is not ready: a condition's reason and message.
struct Failure(&'static str, String);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.code() {
            Some(401 | 403) => Self("Unauthorized", format!("{error}; join the member again")),
            _ => Self("Unreachable", error.to_string()),
        }
    }
}

/// A session with the caches that only the prober reads.
struct Connection {
    opened: Instant,
    session: Arc<Session>,
    nodes: Cache<NodeCapacity>,
    pods: Cache<PodUsage>,
}

pub(super) struct Prober {
    context: Arc<Context>,
    name: String,
    drain: Drain,
    /// The credentials and the cluster ID that `connection` is for.
    settings: Option<(MemberCredentials, String)>,
    connection: Option<Connection>,
    health: Health,
    failures: u32,
    version: Option<(String, Instant)>,
    next_renewal: Instant,
    renewal_error: Option<String>,
}

impl Prober {
    pub(super) fn new(context: &Arc<Context>, name: &str, drain: &Drain) -> Self {
        Self {
            context: context.clone(),
            name: name.to_owned(),
            drain: drain.clone(),
            settings: None,
            connection: None,
            health: Health::Unknown,
            failures: 0,
            version: None,
            next_renewal: Instant::now(),
            renewal_error: None,
        }
    }

    /// A panic over what one member reports costs that member one probe.
    pub(super) async fn run(mut self) {
        while process::contained(self.probe_periodically()).await.is_err() {
            tokio::time::sleep(PROBE_PERIOD).await;
        }
    }

    async fn probe_periodically(&mut self) {
        let mut inputs = self.context.inputs.subscribe();
        loop {
            let next = Instant::now() + PROBE_PERIOD;
            if let Some(object) = self.context.members.get(&Key::new("", &self.name)) {
                let result = self.probe(&object).await;
                if matches!(result, Ok(_) | Err(Failure("NoReadyNodes" | "NotListed", _))) {
                    self.renew().await;
                }
                match timeout(PROBE_PERIOD, self.report(&object, result)).await {
                    Ok(Ok(())) => {}
                    failed => {
                        debug!(member = self.name, ?failed, "cannot update the status of a federation Member")
                    }
                }
            }
            while self.settings() == self.settings && timeout_at(next, inputs.changed()).await.is_ok() {}
        }
    }

    fn secret(&self) -> Option<Arc<Secret>> {
        self.context.secrets.get(&Key::new(SYSTEM_NAMESPACE, &self.name))
    }

    fn settings(&self) -> Option<(MemberCredentials, String)> {
        let object = self.context.members.get(&Key::new("", &self.name))?;
        Some((MemberCredentials::new(&object.spec.server, &*self.secret()?)?, object.spec.cluster_id.clone()))
    }

    /// Probes the member once. Returns `Ok(None)` while it responds but its nodes and pods are still being listed.
    async fn probe(&mut self, object: &MemberObject) -> Result<Option<Arc<Capacity>>, Failure> {
        let (started, before) = (Instant::now(), self.health);
        let timed_out = |_| Err(Failure("Unreachable", format!("no response in {PROBE_PERIOD:?}")));
        let reached = timeout(PROBE_PERIOD, self.reach(object)).await.unwrap_or_else(timed_out);
        let has_responded = reached.is_ok();
        let capacity = if has_responded { self.capacity().await } else { None };
        let result = reached.and_then(|()| match &capacity {
            Some(capacity) if capacity.ready_nodes == 0 => Err(Failure(
                "NoReadyNodes",
                format!("none of the member's {} nodes is ready", capacity.nodes),
            )),
            None if self
                .connection
                .as_ref()
                .is_some_and(|connection| connection.opened.elapsed() > LIST_TIMEOUT) =>
            {
                Err(Failure(
                    "NotListed",
                    "the member responds, but listing its nodes and pods timed out".to_owned(),
                ))
            }
            capacity => Ok(capacity.clone()),
        });
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        if matches!(result, Ok(Some(_))) {
            // An earlier process may have found it lost.
            let was_lost = object.status.conditions.first().is_some_and(|ready| ready.status == "False");
            let known = if was_lost && before == Health::Unknown { before.failed(started) } else { before };
            self.health = known.passed(started);
        } else if self.failures >= FAILURE_THRESHOLD {
            self.health = self.health.failed(Instant::now());
            if !has_responded {
                self.disconnect();
            }
        }
        if self.health.is_ready() != before.is_ready() {
            info!(member = self.name, ready = self.health.is_ready(), "federation member readiness changed");
        }
        if !self.drain.is_draining() {
            self.context.fleet.update(&self.name, |member| {
                member.health = self.health;
                member.session = self.connection.as_ref().map(|connection| connection.session.clone());
                member.capacity = capacity.unwrap_or_else(|| member.capacity.clone());
            });
        }
        result
    }

    fn disconnect(&mut self) {
        self.connection.take().inspect(|connection| connection.session.drain.begin());
    }

    /// Checks that the right cluster responds, and opens a session with it if there is none.
    async fn reach(&mut self, object: &MemberObject) -> Result<(), Failure> {
        let settings = self.settings();
        if std::mem::replace(&mut self.settings, settings.clone()) != settings {
            self.disconnect();
        }
        self.check_identity(object).inspect_err(|_| self.disconnect())?;
        let (credentials, expected) = settings.ok_or_else(|| {
            let secret = format!("{SYSTEM_NAMESPACE}/{}", self.name);
            Failure("NoCredentials", format!("the Secret {secret} is missing, or lacks token or ca.crt"))
        })?;
        let connect = self.context.connect.clone();
        let dial: Dial = Arc::new(move || connect(&credentials.config()));
        let client = self
            .connection
            .as_ref()
            .map_or_else(|| dial(), |connection| Ok(connection.session.client.clone()))?;
        let system = client.api::<Namespace>().get(&Key::new("", "kube-system")).await?;
        let found = system.as_ref().map_or("none", Object::uid);
        if found != expected {
            self.disconnect();
            let message = format!("the cluster at spec.server has the ID {found}, not spec.clusterID");
            return Err(Failure("WrongCluster", message));
        }
        if self.version.as_ref().is_none_or(|(_, read)| read.elapsed() >= VERSION_PERIOD)
            && let Ok(document) = client.document("/version", "application/json").await
        {
            let document: Value = serde_json::from_slice(&document).unwrap_or_default();
            self.version = document["gitVersion"].as_str().map(|text| (text.to_owned(), Instant::now()));
        }
        if self.connection.is_none() {
            let (drain, fleet) = (self.drain.child(), &self.context.fleet);
            self.connection = Some(Connection {
                opened: Instant::now(),
                nodes: Informer::new(&client).start(&drain),
                pods: Informer::new(&client).start(&drain),
                session: Session::start(client, dial, &fleet.hub_id, &fleet.changed, drain),
            });
        }
        Ok(())
    }

    /// Fails if the cluster is the hub or an older Member: two writers would undo each other's work.
    fn check_identity(&self, object: &MemberObject) -> Result<(), Failure> {
        if object.spec.cluster_id == self.context.fleet.hub_id {
            return Err(Failure("IsHub", "a hub cannot be its own member".to_owned()));
        }
        let mut same = self.context.members.list();
        same.retain(|other| other.spec.cluster_id == object.spec.cluster_id);
        match same.iter().min_by_key(|other| &other.metadata.creation_timestamp) {
            Some(first) if first.name() != self.name => {
                Err(Failure("Duplicate", format!("the member {} is the same cluster", first.name())))
            }
            _ => Ok(()),
        }
    }

    async fn capacity(&self) -> Option<Arc<Capacity>> {
        let Connection { nodes, pods, .. } = self.connection.as_ref()?;
        timeout(PROBE_PERIOD, async { tokio::join!(nodes.synced(), pods.synced()) }).await.ok()?;
        Some(Arc::new(Capacity::new(&nodes.list(), &pods.list())))
    }

    fn validity(&self) -> Option<(Timestamp, Timestamp)> {
        self.settings.as_ref()?.0.validity()
    }

    async fn renew(&mut self) {
        let (Some(connection), Some(secret)) = (&self.connection, self.secret()) else { return };
        let Some((_, expires)) = self.validity().filter(|(due, _)| Timestamp::now() >= *due) else {
            self.renewal_error = None;
            return;
        };

        if Instant::now() >= self.next_renewal {
            self.next_renewal = Instant::now() + MIN_RENEWAL_INTERVAL;
            let renewal = credentials::renew(&connection.session.client, &self.context.hub, &secret, expires);
            let timed_out = |_| Err(Error::Unreachable(format!("no response in {PROBE_PERIOD:?}").into()));
            let renewed = timeout(PROBE_PERIOD, renewal).await.unwrap_or_else(timed_out);
            let stored = renewed.map(|secret| self.context.secrets.observe_owned(secret));
            self.renewal_error = stored.err().map(|error| error.to_string());
        }
    }

    async fn report(
        &self,
        probed: &MemberObject,
        result: Result<Option<Arc<Capacity>>, Failure>,
    ) -> Result<(), Error> {
        let Context { members, fleet, hub, .. } = &*self.context;
        let (Some(object), Some(member)) = (members.get(&probed.key()), fleet.member(&self.name)) else {
            return Ok(());
        };
        let mut status = object.status.clone();
        if result.as_ref().map_or_else(|failure| failure.0 == "NoReadyNodes", Option::is_some) {
            status.nodes = Some(member.capacity.nodes);
            status.ready_nodes = Some(member.capacity.ready_nodes);
            status.free = Some(member.capacity.free());
        }
        // A member that is still ready by earlier probes says nothing yet about a changed spec.
        let generation = match status.conditions.first() {
            Some(old) if self.health.is_ready() && result.is_err() => old.observed_generation,
            _ => probed.metadata.generation,
        };
        let holds = (self.health != Health::Unknown).then(|| self.health.is_ready());
        let ready = match result {
            _ if self.health.is_ready() => Condition::new("Ready", holds, "Ready", ""),
            Ok(_) => Condition::new("Ready", holds, "Connecting", "listing the member's nodes and pods"),
            Err(Failure(reason, message)) => Condition::new("Ready", holds, reason, message),
        };
        let (holds, reason, message) = match (self.validity(), &self.renewal_error) {
            (None, _) => (false, "NotRenewable", "there is no token that states when it expires"),
            (Some((_, expires)), _) if expires <= Timestamp::now() => {
                (false, "Expired", "join the member again")
            }
            (_, Some(error)) => (false, "RenewalFailed", error.as_str()),
            _ => (true, "Renewed", ""),
        };
        let mut conditions = [ready, Condition::new("CredentialsRenewed", Some(holds), reason, message)];
        if let Some((credentials, _)) = &self.settings {
            conditions.iter_mut().for_each(|one| one.message = credentials.redact(&one.message));
        }
        let dated = |one: Condition| one.after(&object.status.conditions, generation, Timestamp::now());
        status.conditions = conditions.map(dated).into();
        status.version = self.version.clone().map(|(text, _)| text).or(status.version);
        status.credentials_expire = self.validity().map(|(_, expires)| Time(expires));
        status.namespaces = member.namespaces.read().clone();
        status.collections = member.collections.read().clone();
        if status != object.status {
            let changed = MemberObject { status, ..MemberObject::clone(&object) };
            members.observe_owned(hub.api().update_status(&changed).await?);
        }
        Ok(())
    }
}
