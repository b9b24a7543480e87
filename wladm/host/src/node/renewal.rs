//! The renewal of a host's certificates, as far as it needs no API server.

use anyhow::{Context, Result};
use jiff::Timestamp;
use tracing::info;

use crate::node;
use crate::node::host::Host;
use crate::node::leaves::{self, Leaf, RenewalReason};
use crate::{files, pki};

/// Does what needs no API server: a control plane signs the leaves that need it, a worker installs the record's
/// CA bundle. The agent calls it before it reads its own certificate.
pub fn repair(host: &Host) -> Result<()> {
    if !host.machine.control_plane {
        pki::certificate::Certificate::parse_all(&host.cluster.ca).context("the record's CA bundle")?;
        files::write_public(&host.pki("ca.crt"), &host.cluster.ca)?;
        return node::ingress::refresh(host);
    }
    let keys = host.keys()?;
    for (leaf, renewal_reason) in due_leaves(host)? {
        if renewal_reason != RenewalReason::Subject || is_configuration_final(host)? {
            leaf.sign(host, &keys)?;
            info!(leaf = leaf.name, reason = ?renewal_reason, "renewed a certificate");
        }
    }
    node::store_user::refresh(host)?;
    node::ingress::refresh(host)
}

pub fn due_leaves(host: &Host) -> Result<Vec<(Leaf, RenewalReason)>> {
    let mut found = Vec::new();
    for leaf in leaves::required_by(host) {
        let unrecorded = leaf.is_unrecorded(host).then_some(RenewalReason::Unrecorded);
        found
            .extend(leaf.renewal_reason(host, Timestamp::now())?.or(unrecorded).map(|reason| (leaf, reason)));
    }
    Ok(found)
}

/// Whether no command is changing the configuration. `wladm config apply` holds the host's lock from signing with new
/// names until it has saved them.
fn is_configuration_final(host: &Host) -> Result<bool> {
    let is_idle = node::lock().is_ok();
    Ok(is_idle && Host::find(&host.root)?.is_some_and(|saved| saved.cluster == host.cluster))
}
