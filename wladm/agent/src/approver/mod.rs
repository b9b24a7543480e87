//! Approves the CSRs that the controller manager's csrapproving controller leaves alone: a joining node's client
//! certificate, a node's serving certificate, and its proxy's. `rules` and `possession` decide; this file reads the
//! cluster and writes the Approved or Denied condition.

mod possession;
mod probes;
mod request;
mod rules;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, Key, ListOptions, RawKind, Target, WriteOptions};
use futures_util::StreamExt;
use ipnet::IpNet;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};
use wladm_host::cluster::claims::{self, Claim, NodeIdentity};
use wladm_host::cluster::csr::Signer;
use wladm_host::cluster::discovery::MAX_CLOCK_SKEW;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::token;
use wladm_host::node::leaves::PROXY_USER;
use wladm_host::task::HostWatch;

use self::probes::{Challenge, Probes, Responses};
use self::request::Request;
use crate::certs::issued::{self, ClientKey, Record};

/// Delay after a transient failure until the watch restarts, which delivers the CSR again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Attempts to decide one CSR while other control planes write the same claim.
const MAX_ATTEMPTS: usize = 3;
/// Poll interval for the Node of a claim that is younger than [`JOIN_WINDOW`].
const BIND_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_WINDOW: SignedDuration = SignedDuration::from_mins(5);
/// How long a host that never registers keeps its addresses. A cloud gives those of a deleted machine to the next.
const ADDRESS_HOLD: SignedDuration = SignedDuration::from_mins(15);
/// Poll interval for the Nodes of older claims.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The CSR approver. Every control plane runs one; the first write wins.
#[derive(Clone)]
pub(crate) struct Approver {
    pub client: Client,
    pub current: HostWatch,
    /// Wakes [`Approver::bind_claims`].
    pub claimed: Arc<Notify>,
}

impl Approver {
    /// Decides requests until the watch ends. One that fails or panics holds up no other.
    pub(crate) async fn run(self) -> Result<()> {
        let target = Target::of::<CertificateSigningRequest>();
        let mut events = self.client.watch(&target, &ListOptions::default()).await?;
        let (mut probes, mut retry) = (Probes::default(), None);
        loop {
            // A restart would cancel the probes, so they end first, and no more begin.
            let is_restart_due = retry.is_some_and(|at| at <= Instant::now());
            let (csr, responses) = tokio::select! {
                // The backlog first: a new watch would begin with the same request.
                biased;
                Some(probed) = probes.next() => probed,
                event = events.next() => match event.transpose()? {
                    Some(event) if matches!(event.kind, RawKind::Added | RawKind::Modified) => {
                        (event.object, Responses::new())
                    }
                    Some(_) => continue,
                    None => return Ok(()),
                },
                () = sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() && probes.is_empty() => return Ok(()),
            };
            let handled = process::contained(self.handle(&csr, &responses)).await;
            let needs_retry = match handled.unwrap_or_else(|panicked| Err(panicked.into())) {
                Ok(challenge) => {
                    challenge.is_some_and(|challenge| is_restart_due || !probes.start(csr, challenge))
                }
                Err(error) => {
                    warn!("cannot approve or deny a CSR: {error:#}");
                    is_transient(&error)
                }
            };
            if needs_retry {
                retry.get_or_insert(Instant::now() + RETRY_DELAY);
            }
        }
    }

    /// Binds each claim to its Node once that exists, so that deleting the Node frees the name. A claim that gets no
    /// Node lasts as long as its certificate.
    pub(crate) async fn bind_claims(self) -> Result<()> {
        loop {
            let (lifetime, mut delay) = (self.current.borrow().cluster.config.lifetime(), IDLE_INTERVAL);
            for pending in claims::list(&self.client, true).await? {
                let (Some(mut claim), node) = claims::find(&self.client, &pending.node).await? else {
                    continue;
                };
                let written = match plan_pending(&claim, node.is_some(), Timestamp::now(), lifetime) {
                    ClaimAction::Bind => claim.save(&self.client, node.as_ref()).await,
                    ClaimAction::Delete => claim.delete(&self.client).await,
                    ClaimAction::ReleaseAddresses => {
                        claim.addresses.clear();
                        claim.save(&self.client, None).await
                    }
                    ClaimAction::Wait(interval) => {
                        delay = delay.min(interval);
                        continue;
                    }
                };
                written.or_else(ignore_race)?;
            }
            tokio::select! {
                () = sleep(delay) => {}
                () = self.claimed.notified() => sleep(BIND_INTERVAL).await,
            }
        }
    }

    /// Decides a CSR, or returns the addresses to probe before it is handled again with their `responses`.
    async fn handle(&self, json: &[u8], responses: &Responses) -> Result<Option<Challenge>> {
        // Not the typed object: nothing in its metadata or status may keep it from being decided.
        let mut object: Value = serde_json::from_slice(json)?;
        let spec = read_spec(&object)?;
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        let (name, created) = (text("name"), text("creationTimestamp").parse()?);
        if let Some(conditions) = object["status"]["conditions"].as_array().filter(|all| !all.is_empty()) {
            let is_issued = object["status"]["certificate"].is_string() && conditions.len() == 1;
            if is_issued && spec.signer_name == Signer::KubeletClient.name() {
                self.record_key(&Request::parse(&spec.request.0)?, created).await.context(name)?;
            }
            return Ok(None);
        }
        let Some(signer) = signer_to_decide(&spec) else { return Ok(None) };
        if !responses.is_empty() {
            // A CSR that was denied during the probe must claim nothing. The watch delivers any other change.
            let current: Value =
                match self.client.get(&Target::of::<CertificateSigningRequest>().named(&name)).await {
                    Err(error) if error.is_not_found() => return Ok(None),
                    found => serde_json::from_slice(&found?)?,
                };
            if current["metadata"]["resourceVersion"] != object["metadata"]["resourceVersion"] {
                return Ok(None);
            }
        }
        let mut decision = self.decide(signer, &spec, created, responses).await;
        for _ in 1..MAX_ATTEMPTS {
            if decision.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(is_race)) {
                decision = self.decide(signer, &spec, created, responses).await;
            }
        }
        let (type_, message) = match decision {
            Ok(Some(challenge)) => return Ok(Some(challenge)),
            Ok(None) => ("Approved", "the requester may have this certificate".to_owned()),
            Err(error) if is_transient(&error) => return Err(error.context(name)),
            Err(error) => ("Denied", format!("{error:#}")),
        };
        info!(request = name, condition = type_, reason = message, "updated the approval of a CSR");
        let condition =
            json!({ "type": type_, "status": "True", "reason": "WindlassAgent", "message": message });
        object["status"] = json!({ "conditions": [condition] });
        let target = Target::of::<CertificateSigningRequest>().named(&name).sub("approval");
        let written = self.client.update(&target, object.to_string().into(), &WriteOptions::default()).await;
        written.map(drop).or_else(ignore_race).context(name)?;
        Ok(None)
    }

    /// An error that is not [transient](is_transient) denies the request.
    async fn decide(
        &self,
        signer: Signer,
        spec: &CertificateSigningRequestSpec,
        created: Timestamp,
        responses: &Responses,
    ) -> Result<Option<Challenge>> {
        let request = Request::parse(&spec.request.0)?;
        let cluster = self.current.borrow().cluster.clone();
        match signer {
            Signer::Client => {
                let node = requesting_node(spec).unwrap_or_default();
                rules::proxy(&request, node)?;
                if request.common_name == PROXY_USER {
                    let key = issued::approved(
                        ClientKey { user: request.common_name, pin: request.key },
                        &cluster,
                    )?;
                    issued::update(&self.client, &cluster, node, |record| key.add_to(&mut record.keys))
                        .await?;
                }
                Ok(None)
            }
            Signer::KubeletClient => {
                self.admit(&request, spec.groups.as_deref().unwrap_or_default(), &cluster, created).await?;
                Ok(None)
            }
            Signer::KubeletServing => {
                rules::serving(&request, requesting_node(spec).unwrap_or_default(), &cluster)?;
                self.claim_addresses(&request, responses, &cluster, created).await
            }
        }
    }

    async fn admit(
        &self,
        request: &Request,
        groups: &[String],
        cluster: &ClusterRecord,
        at: Timestamp,
    ) -> Result<()> {
        let name = rules::joining_name(request, cluster)?;
        let (claim, node) = claims::find(&self.client, name).await?;
        // An ingress node gets the routes' keys, so its name is reserved before it joins.
        let is_reserved =
            wladm_host::node::ingress::chosen_nodes(cluster).is_some_and(|nodes| nodes.contains(name));
        rules::joining(
            request,
            token::NodeScope::of(groups, name),
            claim.as_ref(),
            node.is_some() || is_reserved,
        )?;
        if claim.is_none() {
            let evict = |record: &mut Record| {
                record.evict_old_keys();
                Ok(())
            };
            issued::update(&self.client, cluster, name, evict).await?;
        }
        let mut claim = claim.unwrap_or_else(|| Claim::new(name));
        if claim.key != request.key {
            // Another host may have other addresses.
            claim.addresses.clear();
        }
        (claim.key, claim.requested) = (request.key.clone(), claim.requested.max(at));
        self.save(claim, node).await
    }

    async fn claim_addresses(
        &self,
        request: &Request,
        responses: &Responses,
        cluster: &ClusterRecord,
        at: Timestamp,
    ) -> Result<Option<Challenge>> {
        let (client, name) = (&self.client, request.node()?);
        let (claim, node) = claims::find(client, name).await?;
        if let (None, Some(node)) = (&claim, &node) {
            rules::unmoved(request, node)?;
        }
        let mut claim = claim.unwrap_or_else(|| Claim::new(name));
        if rules::is_renewal(request, &claim)? {
            return self.record_unproved(request, &[], cluster).await.map(|()| None);
        }
        self.ensure_no_service(request).await?;
        let addresses = &request.addresses - &claim.addresses;
        if !addresses.iter().eq(responses.keys()) {
            return Ok(Some(Challenge { node: name.to_owned(), addresses }));
        }
        let (nodes, claims) = (NodeIdentity::list(client).await?, claims::list(client, false).await?);
        let unproved = rules::unproved(responses);
        if possession::is_certified(request, responses, cluster) {
            // Any worker can report any address, which must not block a renewal.
            rules::unclaimed(request, &nodes, &claims)?;
        } else {
            rules::unused(request, &nodes, &claims)?;
            rules::one_per_family(name, &unproved)?;
        }
        possession::check(request, responses, cluster)?;
        self.record_unproved(request, &unproved, cluster).await?;
        claim.addresses.extend(&request.addresses);
        claim.record_probes(responses);
        if claim.key.is_empty() && node.is_none() {
            claim.requested = at;
        }
        self.save(claim, node).await.map(|()| None)
    }

    /// Records the `new` unproved addresses of a request, and extends the entries of its earlier ones.
    async fn record_unproved(
        &self,
        request: &Request,
        new: &[IpAddr],
        cluster: &ClusterRecord,
    ) -> Result<()> {
        let add = |record: &mut Record| {
            for address in &request.addresses {
                if new.contains(address) || record.unproved.iter().any(|one| one.value == *address) {
                    issued::approved(*address, cluster)?.add_to(&mut record.unproved)?;
                }
            }
            Ok(())
        };
        issued::update(&self.client, cluster, request.node()?, add).await
    }

    /// Rejects what the configuration does not cover: ServiceCIDRs added later, and the short name `SERVICE.NAMESPACE`.
    async fn ensure_no_service(&self, request: &Request) -> Result<()> {
        let ranges = match self.client.api::<ServiceCIDR>().list("", &ListOptions::default()).await {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        for range in ranges.into_iter().filter_map(|one| one.spec?.cidrs).flatten() {
            let has = |address| range.parse::<IpNet>().is_ok_and(|range| range.contains(address));
            ensure!(!request.addresses.iter().any(has), "an address is in the Service range {range}");
        }
        if let Some((name, namespace)) = request.dns_names.first().and_then(|name| name.split_once('.')) {
            let key = Key::new(namespace, name);
            let exists = !namespace.contains('.') && self.client.api::<Service>().get(&key).await?.is_some();
            ensure!(!exists, "{name}.{namespace} is the name of the Service {key}: join with another --name");
        }
        Ok(())
    }

    /// Records the key of a client certificate that another approver accepted, as after `wladm certs renew --new-keys`.
    /// The previous key then no longer proves the node's name.
    async fn record_key(&self, request: &Request, at: Timestamp) -> Result<()> {
        let name = request.node()?;
        ensure!(wladm_host::network::is_dns_name(name), "{name:?} is not a node's name");
        let (claim, node) = claims::find(&self.client, name).await?;
        // Neither exists if the node was removed since.
        let Some(mut claim) = claim.or_else(|| node.as_ref().map(|_| Claim::new(name))) else {
            return Ok(());
        };
        let is_recorded = claim.key == request.key && at == claim.requested;
        if is_recorded || !supersedes(at, claim.requested, Timestamp::now()) {
            return Ok(());
        }
        (claim.key, claim.requested) = (request.key.clone(), at);
        self.save(claim, node).await
    }

    async fn save(&self, claim: Claim, node: Option<NodeIdentity>) -> Result<()> {
        claim.save(&self.client, node.as_ref()).await?;
        if node.is_none() {
            self.claimed.notify_one();
        }
        Ok(())
    }
}

/// Whether a CSR that was created `at` is later than the claim's last. A date in the future is from a wrong clock and
/// orders nothing: only a CSR that was just created is then surely the later one.
fn supersedes(at: Timestamp, requested: Timestamp, now: Timestamp) -> bool {
    let is_ahead = |time| now.duration_until(time) > MAX_CLOCK_SKEW;
    let is_fresh = now.duration_since(at) <= MAX_CLOCK_SKEW;
    !is_ahead(at) && if is_ahead(requested) { is_fresh } else { at >= requested }
}

/// What to do with a claim that is not bound to a Node.
#[derive(Debug, PartialEq, Eq)]
enum ClaimAction {
    Bind,
    Delete,
    ReleaseAddresses,
    Wait(Duration),
}

/// `lifetime` is that of the certificate that was approved for the claim.
fn plan_pending(claim: &Claim, has_node: bool, now: Timestamp, lifetime: Duration) -> ClaimAction {
    // A claim from a clock that was ahead must not last until that date.
    match now.duration_since(claim.requested).abs() {
        _ if has_node => ClaimAction::Bind,
        age if age.unsigned_abs() > lifetime => ClaimAction::Delete,
        age if age > ADDRESS_HOLD && !claim.addresses.is_empty() => ClaimAction::ReleaseAddresses,
        age if age < JOIN_WINDOW => ClaimAction::Wait(BIND_INTERVAL),
        _ => ClaimAction::Wait(IDLE_INTERVAL),
    }
}

/// Reads a CSR's spec without `extra`, which no decision needs and whose lists may be null.
fn read_spec(object: &Value) -> serde_json::Result<CertificateSigningRequestSpec> {
    let fields = object["spec"].as_object().into_iter().flatten().filter(|(name, _)| *name != "extra");
    api::decode::from_value(&Value::Object(
        fields.map(|(name, value)| (name.clone(), value.clone())).collect(),
    ))
}

/// The request's signer, if it is the agent's to decide: all others are left to the administrator.
fn signer_to_decide(spec: &CertificateSigningRequestSpec) -> Option<Signer> {
    let is_token = spec.groups.iter().flatten().any(|group| group == token::GROUP);
    let is_node = requesting_node(spec).is_some();
    let signers =
        [(Signer::KubeletClient, is_token), (Signer::KubeletServing, is_node), (Signer::Client, is_node)];
    signers
        .into_iter()
        .find(|(signer, may)| *may && signer.name() == spec.signer_name)
        .map(|(signer, _)| signer)
}

fn requesting_node(spec: &CertificateSigningRequestSpec) -> Option<&str> {
    let is_node = spec.groups.iter().flatten().any(|group| group == "system:nodes");
    spec.username.as_deref()?.strip_prefix("system:node:").filter(|_| is_node)
}

/// Whether a call to the API server failed that may succeed later.
fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<client::Error>().is_some_and(|error| !matches!(error.code(), Some(400 | 413 | 422)))
}

/// Whether another control plane, or the requester, wrote the object first.
fn is_race(error: &client::Error) -> bool {
    error.is_conflict() || error.is_already_exists() || error.is_not_found()
}

fn ignore_race(error: client::Error) -> Result<(), client::Error> {
    if is_race(&error) { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests;
