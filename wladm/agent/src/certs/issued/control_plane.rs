//! The agent's task on a control plane: records the keys of the leaves that this host signs itself, and deletes
//! expired records.

use std::time::Duration;

use anyhow::Result;
use client::Client;
use tokio::time::{Instant, sleep};
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::pki::BACKDATE;
use wladm_host::pki::keys::CLUSTER_CA;
use wladm_host::task::HostWatch;

use super::{ClientKey, Issued, Record};

/// Commands sign leaves too, so the files are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs for one [`PRUNE_INTERVAL`].
pub(in crate::certs) async fn run(client: Client, current: HostWatch) -> Result<()> {
    let (started, mut recorded) = (Instant::now(), Vec::new());
    while started.elapsed() < PRUNE_INTERVAL {
        let host = current.borrow().clone();
        let keys = own_keys(&host)?;
        if keys != recorded {
            let add = |record: &mut Record| {
                record.evict_old_keys();
                keys.iter().try_for_each(|key| key.clone().add_to(&mut record.keys))
            };
            super::update(&client, &host.cluster, &host.machine.name, add).await?;
            recorded = keys;
        }
        sleep(POLL_INTERVAL).await;
    }
    let cluster = current.borrow().cluster.clone();
    for record in super::list(&client, &cluster).await? {
        if record.is_empty() {
            super::update(&client, &cluster, &record.node, |_| Ok(())).await?;
        }
    }
    Ok(())
}

/// The keys that API servers accept from `host` under another user than the node's.
fn own_keys(host: &Host) -> Result<Vec<Issued<ClientKey>>> {
    let mut keys = Vec::new();
    for leaf in leaves::required_by(host) {
        if leaf.ca != CLUSTER_CA || leaf.subject.name.starts_with("system:node:") {
            continue;
        }
        // An unreadable leaf is recorded after its renewal.
        let Ok(chain) = leaf.chain(host) else { continue };
        let value = ClientKey { user: chain[0].user(), pin: chain[0].pin()? };
        let time = (chain[0].not_before + BACKDATE).max(super::signer_created(&host.cluster));
        keys.push(Issued { value, time, expires: chain[0].not_after });
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::PKI;
    use wladm_host::pki::keys::Keys;

    use super::*;

    #[test]
    fn the_leaves_of_shared_users_are_recorded() {
        let root = tempfile::tempdir().unwrap();
        let host = Host::example(root.path());
        leaves::issue_all(&host, &Keys::create(&host.path(PKI)).unwrap()).unwrap();
        let keys = own_keys(&host).unwrap();
        for user in [
            "admin",
            "kube-apiserver-kubelet-client",
            "system:kube-controller-manager",
            "system:kube-proxy",
            "system:kube-scheduler",
            "windlass-apiserver",
            "windlass:ingress",
        ] {
            assert_eq!(keys.iter().filter(|key| key.value.user == user).count(), 1, "{user}");
        }
    }
}
