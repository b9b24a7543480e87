//! Reads and writes the store keys by which members learn of each other's histories.
//!
//! A member that finds another history also leaves a notice there, since the other side may not know its address or
//! trust its CA. The keys lie outside the API server's prefix, so no client of the API can write them.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use futures_util::stream;
use proto::etcd::kv_client::KvClient;
use proto::etcd::lease_client::LeaseClient;
use proto::etcd::watch_client::WatchClient;
use proto::etcd::watch_request::RequestUnion;
use proto::etcd::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::survey::{Sighting, Survey};
use super::{Lineage, LocalHistory};
use crate::cluster::info;
use crate::format::Format;
use crate::machine::{Machine, STORE_PORT};
use crate::node::data_directory::DataDirectory;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::members::{self, StoreCredentials, call};

pub(super) const FORMAT: Format = Format { name: "history key", version: 1 };
/// The key that a restore writes.
const ORIGIN: &str = "/windlass/history/origin";
/// Followed by the address of a notice's author.
const NOTICES: &str = "/windlass/history/notices/";
const RANGE_START: &str = "/windlass/history/";
const NOTICES_END: &str = "/windlass/history/notices0";
const RANGE_END: &str = "/windlass/history0";
/// A notice lasts only while its author renews it.
const NOTICE_SECONDS: i64 = 30;
/// Stands for the cluster ID of a store that rejects this host.
const UNKNOWN_HISTORY: u64 = 0;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What one member's store holds.
struct Response {
    channel: Channel,
    history: u64,
    revision: i64,
    /// The last restore that wrote one, which may be of an earlier history.
    origin: Option<Sighting>,
    notices: Vec<Sighting>,
}

/// Asks the present and former members. Returns `None` on a host without the data of a windlass-store.
pub async fn survey(host: &Host, local: &LocalHistory) -> Option<Survey> {
    let history = host.machine.control_plane.then(|| DataDirectory::of(host))?.cluster_id()?;
    let mut known = Vec::from_iter(host.cluster.store_members().chain(&local.lineage.former));
    known.retain(|machine| machine.address != host.machine.address);
    known.sort_by_key(|machine| machine.address);
    known.dedup_by_key(|machine| machine.address);

    let sight = async |machine: &Machine| {
        let (history, lineage) = match ask(host, local, machine).await {
            Ok(response) => (response.history, response.lineage()),
            Err(_) if serves_with_other_ca(host, local, machine).await => {
                (UNKNOWN_HISTORY, Lineage::default())
            }
            Err(_) => return None,
        };
        Some(Sighting { machine: machine.clone(), history, lineage })
    };
    let own = async { timeout(PROBE_TIMEOUT, read(members::channel(host, &host.machine)?)).await? };
    let (own, others) = tokio::join!(own, join_all(known.into_iter().map(sight)));
    let own = own.ok();
    let mut others = Vec::from_iter(others.into_iter().flatten());

    for notice in own.as_ref().map(|own| own.notices.clone()).unwrap_or_default() {
        match others.iter_mut().find(|other| other.machine.address == notice.machine.address) {
            Some(response) => response.confirm(notice),
            None if has_stopped(&notice.machine).await => {}
            None => others.push(notice),
        }
    }

    let lineage = own.as_ref().map_or_else(|| local.lineage.clone(), Response::lineage);
    Some(Survey {
        own: Sighting { machine: host.machine.clone(), history, lineage },
        revision: own.map(|own| own.revision),
        others,
    })
}

/// The former members at whose address runs a store that rejects this host. That may be a history beyond a CA
/// rotation that admits no anonymous client, but also another cluster.
pub async fn unverified(host: &Host) -> Vec<Machine> {
    let Ok(Some(local)) = LocalHistory::find(host) else { return Vec::new() };
    let probe = async |machine: &Machine| {
        let is_unverified = runs_outside(host, machine).await && ask(host, &local, machine).await.is_err();
        is_unverified.then(|| machine.clone())
    };

    let probes = Vec::from_iter(local.lineage.former.iter().map(probe));
    join_all(probes).await.into_iter().flatten().collect()
}

/// Leaves a notice of `own` in the store of `rival`. Fails unless that has a quorum.
pub async fn notify(host: &Host, local: &LocalHistory, own: &Sighting, rival: &Machine) -> Result<()> {
    let channel = ask(host, local, rival).await?.channel;
    let write = async {
        let request = LeaseGrantRequest { ttl: NOTICE_SECONDS, id: 0 };
        let lease = call(LeaseClient::new(channel.clone()).lease_grant(request)).await?.id;
        put(channel, format!("{NOTICES}{}", own.machine.address), own, lease).await
    };
    timeout(PROBE_TIMEOUT, write).await?
}

/// Writes the lineage into the store that this host has just restored.
pub async fn publish(host: &Host) -> Result<()> {
    let mut local = LocalHistory::of(host);
    let Response { channel, history, origin, .. } = read(members::channel(host, &host.machine)?).await?;

    // The archive's former members may return too. What its history replaced is not this restore's to claim.
    let inherited = origin.map(|origin| origin.lineage.former).unwrap_or_default();
    let recent = std::mem::replace(&mut local.lineage.former, inherited);
    local.lineage.add_former(&recent);
    local.id = Some(history);
    local.keep_credentials(host);
    local.save(host)?;

    let notices = DeleteRangeRequest { key: NOTICES.into(), range_end: NOTICES_END.into(), prev_kv: false };
    call(KvClient::new(channel.clone()).delete_range(notices)).await?;
    let own = Sighting { machine: host.machine.clone(), history, lineage: local.lineage };
    put(channel, ORIGIN.to_owned(), &own, 0).await
}

/// Waits until a key in this host's store changes after `revision`, or the store ends the watch.
pub async fn changed(host: &Host, revision: i64) -> Result<()> {
    watch(members::channel(host, &host.machine)?, revision).await
}

async fn watch(channel: Channel, revision: i64) -> Result<()> {
    let create = WatchCreateRequest {
        key: RANGE_START.into(),
        range_end: RANGE_END.into(),
        start_revision: revision + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // A request stream that never ends would keep the connection open after the responses are dropped.
    let mut responses = call(WatchClient::new(channel).watch(stream::iter([request]))).await?;

    while responses.message().await?.is_some_and(|response| response.events.is_empty() && !response.canceled)
    {
    }
    Ok(())
}

impl Response {
    fn lineage(&self) -> Lineage {
        // A restore by an earlier release leaves the archive's key in place.
        let origin = self.origin.as_ref().filter(|origin| origin.history == self.history);
        origin.map(|origin| origin.lineage.clone()).unwrap_or_default()
    }
}

/// Reads a member's keys with the present credentials, or else with kept ones.
async fn ask(host: &Host, local: &LocalHistory, machine: &Machine) -> Result<Response> {
    let present = StoreCredentials::of(host)?;
    let attempts = async {
        let mut result = read(present.channel(machine)?).await;
        for kept in &local.credentials {
            if result.is_err() && kept.ca != present.ca {
                result = read(kept.channel(machine)?).await;
                // A CA may have been dropped because its key leaked, so it proves no restore.
                if let Ok(Response { origin: Some(origin), .. }) = &mut result {
                    origin.lineage.replaced.clear();
                }
            }
        }
        result
    };
    timeout(PROBE_TIMEOUT, attempts).await?
}

async fn read(channel: Channel) -> Result<Response> {
    let request = RangeRequest {
        key: RANGE_START.into(),
        range_end: RANGE_END.into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let range = call(KvClient::new(channel.clone()).range(request)).await?;
    let header = range.header.context("the store's response has no header")?;

    let mut response = Response {
        channel,
        history: header.cluster_id,
        revision: header.revision,
        origin: None,
        notices: Vec::new(),
    };
    for entry in range.kvs {
        match FORMAT.decode(&entry.value, &String::from_utf8_lossy(&entry.key)) {
            Ok(origin) if entry.key == ORIGIN.as_bytes() => response.origin = Some(origin),
            Ok(notice) => response.notices.push(notice),
            // The cluster ID still shows a split.
            Err(error) => tracing::warn!("skipping a history key: {error:#}"),
        }
    }
    Ok(response)
}

async fn put(channel: Channel, key: String, value: &Sighting, lease: i64) -> Result<()> {
    let request =
        PutRequest { key: key.into(), value: FORMAT.encode(value)?.into(), lease, ..PutRequest::default() };
    call(KvClient::new(channel).put(request)).await.map(drop)
}

/// Whether a former member still serves this cluster, whose CA was rotated after the archive that a fresh host
/// restored. Neither side can authenticate the other, so this shows a split but fences nobody.
async fn serves_with_other_ca(host: &Host, local: &LocalHistory, machine: &Machine) -> bool {
    if local.lineage.fresh_start.is_none() || !runs_outside(host, machine).await {
        return false;
    }

    let uids =
        async { tokio::join!(info::public_uid(host.machine.address), info::public_uid(machine.address)) };
    matches!(timeout(PROBE_TIMEOUT, uids).await, Ok((Some(own), Some(other))) if own == other)
}

/// Whether a store listens on a machine that is no present member.
async fn runs_outside(host: &Host, machine: &Machine) -> bool {
    let connect = timeout(CONNECT_TIMEOUT, TcpStream::connect((machine.address, STORE_PORT)));
    host.cluster.store_members().all(|member| member.address != machine.address)
        && matches!(connect.await, Ok(Ok(_)))
}

/// Whether the host is up without a store, which voids its notice before that expires.
async fn has_stopped(machine: &Machine) -> bool {
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect((machine.address, STORE_PORT))).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use futures_util::stream::BoxStream;
    use proto::etcd::WatchResponse;
    use proto::etcd::watch_server::{Watch, WatchServer};
    use tokio::net::TcpListener;
    use tonic::transport::Server;
    use tonic::{Request, Status, Streaming};

    use super::*;

    /// Cancels each watch, and keeps its stream open, as a store does.
    struct Cancels;

    #[tonic::async_trait]
    impl Watch for Cancels {
        type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

        async fn watch(
            &self,
            requests: Request<Streaming<WatchRequest>>,
        ) -> Result<tonic::Response<Self::WatchStream>, Status> {
            let canceled = |_| WatchResponse { canceled: true, ..WatchResponse::default() };
            let responses = requests.into_inner().map(move |request| request.map(canceled));
            Ok(tonic::Response::new(responses.chain(stream::pending()).boxed()))
        }
    }

    #[tokio::test]
    async fn a_watch_leaves_no_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (mut relay, connection) = tokio::io::duplex(1024);
        let incoming = stream::iter([std::io::Result::Ok(connection)]).chain(stream::pending());
        tokio::spawn(Server::builder().serve_with_incoming(WatchServer::new(Cancels), incoming));
        let closed = tokio::spawn(async move {
            let (mut client, _) = listener.accept().await?;
            tokio::io::copy_bidirectional(&mut client, &mut relay).await
        });

        watch(Channel::from_shared(url).unwrap().connect_lazy(), 1).await.unwrap();

        assert!(timeout(Duration::from_secs(180), closed).await.is_ok(), "the connection is still open");
    }
}
