//! Renews a host's leaf certificates when they are due.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::Client;
use futures_util::future::join_all;
use jiff::Timestamp;
use process::Backoff;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use wladm_host::cluster::connect;
use wladm_host::node;
use wladm_host::node::host::Host;
use wladm_host::node::leaves::{self, KUBELET_CLIENT, Leaf, RenewalReason};
use wladm_host::node::renewal::{due_leaves, repair};
use wladm_host::task::HostWatch;

use super::report;

/// Leaves are polled, not scheduled: the clock may jump, and files may vanish.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Back-off after a failed renewal. Each attempt of a worker may leave a CSR behind.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// Timeout for a CSR to be approved and signed.
const CSR_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for an API server to tell its time.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The agent's task that renews this host's certificates.
pub(super) struct Renewer {
    pub client: Client,
    pub current: HostWatch,
    pub new_keys: Arc<Notify>,
    /// The value for the Node's trust annotation; see [`report`].
    pub state: watch::Sender<Option<String>>,
}

impl Renewer {
    /// Checks the certificates periodically and after each change of keys or configuration. Never returns.
    pub(super) async fn run(mut self) {
        let mut retry = BACKOFF.initial;
        loop {
            let (root, lifetime) = {
                let host = self.current.borrow_and_update();
                (host.root.clone(), host.cluster.config.lifetime())
            };
            // From the disk: `wladm join` and `wladm config apply` know of a change before the agent does.
            let renew_due =
                async { self.renew_due(Host::find(&root)?.context("the host's state is gone")?).await };
            let delay = match renew_due.await {
                Ok(()) => {
                    retry = BACKOFF.initial;
                    POLL_INTERVAL
                }
                Err(error) => {
                    warn!("cannot renew certificates: {error:#}");
                    let next = BACKOFF.next(retry);
                    std::mem::replace(&mut retry, next)
                }
            };
            // The jitter spreads the CSRs of hosts that joined together.
            let delay = delay.min(lifetime / 40).mul_f64(rand::random_range(0.8..1.2));
            tokio::select! {
                () = sleep(delay) => {}
                () = self.new_keys.notified() => {}
                Ok(()) = self.current.changed() => retry = BACKOFF.initial,
            }
        }
    }

    async fn renew_due(&self, host: Host) -> Result<()> {
        let own = host.clone();
        // The balancer shares this thread, and must not wait for the disk.
        spawn_blocking(move || repair(&own)).await??;

        let invalid = withdraw_invalid(&host, cluster_time(&host).await)?;
        let mut due = self.publish(&host)?;
        due.retain(|(leaf, _)| invalid.iter().all(|other| other.name != leaf.name));
        due.extend(invalid.into_iter().map(|leaf| (leaf, RenewalReason::Validity)));
        if host.machine.control_plane || due.is_empty() {
            return Ok(());
        }

        ensure_identity(&host)?;
        let results =
            join_all(due.iter().map(|(leaf, renewal_reason)| self.request(&host, leaf, *renewal_reason)))
                .await;
        let invalid = withdraw_invalid(&host, cluster_time(&host).await)?;
        node::ingress::refresh(&host)?;
        self.publish(&host)?;

        due.iter().zip(results).try_for_each(|((leaf, _), result)| result.context(leaf.name))?;
        ensure!(invalid.is_empty(), "a new certificate is not valid now: compare the control planes' clocks");
        Ok(())
    }

    async fn request(&self, host: &Host, leaf: &Leaf, renewal_reason: RenewalReason) -> Result<()> {
        let limit = CSR_TIMEOUT.min(host.cluster.config.lifetime() / 4);
        let issued = timeout(limit, leaf.request(host, &self.client)).await;
        issued.with_context(|| format!("the CSR was not approved and signed in {limit:?}"))??;
        // In a rotation the controller manager may get the new CA a moment after this host.
        if let Some(renewal_reason) = leaf.renewal_reason(host, Timestamp::now())? {
            bail!("the new certificate needs renewal too: {renewal_reason:?}");
        }
        info!(leaf = leaf.name, reason = ?renewal_reason, "renewed a certificate");
        Ok(())
    }

    /// Updates the state to report, and returns the leaves that need renewal.
    fn publish(&self, host: &Host) -> Result<Vec<(Leaf, RenewalReason)>> {
        // The digest first: if keys arrive in between, it is that of the earlier ones.
        let (installed, due) = (report::installed(host)?, due_leaves(host)?);
        let is_behind = due.iter().any(|(_, renewal_reason)| {
            matches!(renewal_reason, RenewalReason::Issuer | RenewalReason::Unreadable)
        });
        let state = Some(if is_behind { report::REISSUING.to_owned() } else { installed });
        self.state.send_if_modified(|present| std::mem::replace(present, state.clone()) != state);
        Ok(due)
    }
}

/// An API server's time, if a worker has a certificate that is not valid by its own clock, which may be wrong.
async fn cluster_time(host: &Host) -> Option<Timestamp> {
    let is_out_of_date = |leaf: &Leaf| leaf.is_out_of_date(host, Timestamp::now());
    if host.machine.control_plane || !leaves::required_by(host).iter().any(is_out_of_date) {
        return None;
    }

    connect::time(&host.api_servers(), &host.cluster.ca, CLOCK_TIMEOUT).await.ok()
}

/// Returns the leaves that are not valid at `now`, as after a renewal by a clock that was ahead, and reverts them.
fn withdraw_invalid(host: &Host, now: Option<Timestamp>) -> Result<Vec<Leaf>> {
    let Some(now) = now else { return Ok(Vec::new()) };

    let mut invalid = leaves::required_by(host);
    invalid.retain(|leaf| leaf.is_out_of_date(host, now));
    invalid.iter().try_for_each(|leaf| leaf.revert(host, now))?;
    Ok(invalid)
}

/// Fails unless a worker can still prove who it is.
pub fn ensure_identity(host: &Host) -> Result<()> {
    let own = leaves::required_by(host).into_iter().find(|leaf| leaf.name == KUBELET_CLIENT);
    let is_valid = |leaf: Leaf| leaf.chain(host).is_ok_and(|chain| Timestamp::now() <= chain[0].not_after);
    ensure!(
        own.is_some_and(is_valid),
        "{KUBELET_CLIENT}.crt is expired or unreadable: run `{create_token}` on a control plane, and \
         the command that it prints on this host",
        create_token = command!("wladm token create --node {}", host.machine.name)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::PKI;
    use wladm_host::pki::keys::Keys;
    use wladm_host::{files, pki};

    use super::*;

    #[test]
    fn a_control_plane_replaces_expired_and_missing_leaves_without_an_api_server() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        let keys = Keys::create(&host.path(PKI)).unwrap();
        let mut brief = host.clone();
        brief.cluster.config.certificate_lifetime.0 = jiff::SignedDuration::ZERO;
        leaves::issue_all(&brief, &keys).unwrap();
        files::remove(&host.pki("admin.key")).unwrap();
        assert_eq!(due_leaves(&host).unwrap().len(), leaves::required_by(&host).len());
        assert!(ensure_identity(&host).unwrap_err().to_string().contains("wladm token create"));

        repair(&host).unwrap();
        assert!(due_leaves(&host).unwrap().is_empty() && ensure_identity(&host).is_ok());
        let renewed = leaves::identity(&host, leaves::ADMIN).unwrap();
        repair(&host).unwrap();
        assert_eq!(leaves::identity(&host, leaves::ADMIN).unwrap(), renewed);
    }

    #[test]
    fn an_upgraded_worker_renews_its_proxys_certificate_to_have_the_key_recorded() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
        host.machine.control_plane = false;
        let due =
            Vec::from_iter(due_leaves(&host).unwrap().into_iter().map(|(leaf, reason)| (leaf.name, reason)));
        assert_eq!(due, [("proxy-client", RenewalReason::Unrecorded)]);
    }

    #[test]
    fn a_worker_renews_a_certificate_that_is_not_valid_yet_and_uses_the_previous_one_for_that() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let keys = Keys::create(&host.path(PKI)).unwrap();
        host.machine.control_plane = false;
        leaves::issue_all(&host, &keys).unwrap();

        // rcgen's default validity spans two thousand years.
        let path = host.pki("kubelet-client.crt");
        let key_of = |name: &str| pki::parse_key(&files::read(&host.pki(name)).unwrap()).unwrap();
        let key = key_of("kubelet-client.key");
        let ca = rcgen::Issuer::new(rcgen::CertificateParams::default(), key_of("ca.key"));
        let previous = rcgen::CertificateParams::default().signed_by(&key, &ca).unwrap().pem();
        let untrusted =
            rcgen::CertificateParams::default().self_signed(&key_of("kubelet.key")).unwrap().pem();
        files::write_public(&path, &previous).unwrap();
        files::write_public(&host.pki("kubelet.crt"), &untrusted).unwrap();

        // The second renewal must not replace the fallback.
        for leaf in leaves::required_by(&host) {
            leaf.sign(&host, &keys).and_then(|()| leaf.sign(&host, &keys)).unwrap();
        }

        let withdraw =
            |now| Vec::from_iter(withdraw_invalid(&host, now).unwrap().iter().map(|leaf| leaf.name));
        assert!(withdraw(None).is_empty() && withdraw(Some(Timestamp::now())).is_empty());
        let renewed = files::read(&path).unwrap();
        assert_ne!(renewed, previous);

        let corrected = Some(Timestamp::now() - pki::BACKDATE * 2);
        assert_eq!(withdraw(corrected), ["kubelet-client", "kubelet", "proxy-client"]);
        assert_eq!(files::read(&path).unwrap(), previous);
        assert_eq!(withdraw(corrected), ["kubelet", "proxy-client"], "of another CA, and as early");

        // The clocks were in fact behind, and by the right time the certificate in use has expired.
        files::write_public(
            &path,
            keys.ca(pki::keys::CLUSTER_CA)
                .unwrap()
                .sign(&pki::Subject::default(), &key, Duration::ZERO)
                .unwrap(),
        )
        .unwrap();
        withdraw(Some(Timestamp::now() + Duration::from_hours(1)));
        assert_eq!(files::read(&path).unwrap(), renewed);
    }

    #[test]
    fn a_worker_installs_the_records_bundle_unless_it_is_damaged() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        let bundle = pki::Ca::create("ca").unwrap().public;
        (host.machine.control_plane, host.cluster.ca) = (false, bundle.clone());
        repair(&host).unwrap();
        host.cluster.ca = "nonsense".to_owned();
        assert!(repair(&host).is_err());
        assert_eq!(files::read(&host.pki("ca.crt")).unwrap(), bundle);
    }
}
