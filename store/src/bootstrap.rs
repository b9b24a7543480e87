//! A member's first start, and its return.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use proto::etcd::cluster_client::ClusterClient;
use proto::etcd::{Member, MemberListRequest};
use tracing::{info, warn};

use crate::backup;
use crate::config::{ClusterState, Config, texts};
use crate::disk::{Disk, RealDisk};
use crate::engine::Engine;
use crate::raft::{Configuration, Position, Recovered, Recovery};
use crate::rpc::channel;
use crate::shared::Identity;
use crate::state::{State, StateDump, StateLoad};
use crate::tls::PeerTls;
use crate::wal::{SEGMENT_SIZE, Wal};

/// A member ready to go on from where it was.
pub(crate) struct Restored {
    pub(crate) identity: Identity,
    pub(crate) state: State,
    pub(crate) wal: Wal,
    pub(crate) log: Recovered,
}

/// Reads what the data directory holds, after founding or joining the cluster if it holds nothing.
pub(crate) async fn restore(
    config: &Config,
    engine: &dyn Engine,
    tls: Option<&PeerTls>,
) -> anyhow::Result<Restored> {
    let directory = config.data_dir();
    let identity_file = directory.join("identity.json");
    let identity = if identity_file.exists() {
        read_identity(&identity_file)?
    } else {
        let identity = match config.initial_cluster_state {
            ClusterState::New => found(config, engine)?,
            ClusterState::Existing => join(config, engine, tls).await?,
        };
        write_identity(&identity_file, &identity)?;
        identity
    };
    let (state, wal, log) = recover(engine, Arc::new(RealDisk), &directory.join("wal"), SEGMENT_SIZE)?;
    // The log's directory may be new, and its name must outlast a power cut as well.
    RealDisk.sync_directory(&directory)?;
    Ok(Restored { identity, state, wal, log })
}

/// The state as the newest checkpoint has it, and the log that goes on from there.
pub(crate) fn recover(
    engine: &dyn Engine,
    disk: Arc<dyn Disk>,
    directory: &Path,
    segment_size: u64,
) -> anyhow::Result<(State, Wal, Recovered)> {
    let state = load_newest(engine)?;
    let mut recovery = Recovery::new(state.applied, &state.configuration);
    let mut wal =
        Wal::open::<anyhow::Error>(disk, directory, segment_size, |_, frame| Ok(recovery.frame(frame)?))?;
    let log = recovery.finish()?;
    // The member may have ended between writing a checkpoint and this.
    wal.release(engine.list()?.first().copied().unwrap_or_default());
    Ok((state, wal, log))
}

/// The newest checkpoint that is whole; an empty state if there has never been one.
fn load_newest(engine: &dyn Engine) -> anyhow::Result<State> {
    let mut newest = None;
    for index in engine.list()?.iter().rev() {
        match load(engine, *index) {
            Ok(state) => return Ok(state),
            Err(error) => {
                warn!(
                    index,
                    error = format!("{error:#}"),
                    "a checkpoint cannot be used, trying an older one"
                );
                newest.get_or_insert(error);
            }
        }
    }
    let Some(error) = newest else { return Ok(State::default()) };
    Err(error.context(
        "no checkpoint can be read. If it is damaged, remove this member's data directory and let it join \
         again, or restore a snapshot",
    ))
}

fn load(engine: &dyn Engine, index: u64) -> anyhow::Result<State> {
    let mut load = StateLoad::default();
    for frame in engine.load(index)? {
        load.feed(&frame?)?;
    }
    load.finish().context("the checkpoint is empty")
}

/// Every founding member makes the same first checkpoint from the same flags, and so they agree.
fn found(config: &Config, engine: &dyn Engine) -> anyhow::Result<Identity> {
    let token = &config.initial_cluster_token;
    let members: Vec<Member> = config
        .members()
        .into_values()
        .map(|mut urls| {
            urls.sort();
            Member { id: hash(&urls, token), peer_ur_ls: urls, ..Default::default() }
        })
        .collect();
    let mut own_urls = config.members().remove(&config.name).with_context(|| {
        format!("--initial-cluster does not name this member, {:?}: add it or correct --name", config.name)
    })?;
    own_urls.sort();
    let mut advertised = texts(&config.initial_advertise_peer_urls);
    advertised.sort();
    ensure!(
        own_urls == advertised,
        "--initial-cluster gives {} as {}'s URL, --initial-advertise-peer-urls {}: they must agree",
        own_urls.join(","),
        config.name,
        advertised.join(",")
    );
    let mut ids: Vec<_> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    let cluster = hash(&ids.iter().map(ToString::to_string).collect::<Vec<_>>(), token);
    let member = hash(&own_urls, token);
    // Its members and alarms stay behind.
    let State { kv, auth, .. } = match &config.initial_snapshot {
        Some(path) => backup::read(path).with_context(|| format!("cannot begin with {}", path.display()))?,
        None => State::default(),
    };
    let state = State {
        kv,
        auth,
        members: members.into_iter().map(|member| (member.id, member)).collect(),
        configuration: Configuration { voters: ids, ..Default::default() },
        // Not the very beginning: who joins later must get this state, for it is not in the log.
        applied: Position { index: 1, term: 1 },
        alarms: Default::default(),
    };
    save_first(engine, &state)?;
    info!(cluster = %format!("{cluster:x}"), member = %format!("{member:x}"), "founding a cluster");
    Ok(Identity { cluster, member })
}

/// Gives a member the state it begins with.
pub(crate) fn save_first(engine: &dyn Engine, state: &State) -> anyhow::Result<()> {
    let mut dump = StateDump::begin(state);
    engine.save(state.applied.index, &mut std::iter::from_fn(|| dump.next(state, usize::MAX).map(Ok)))?;
    Ok(())
}

/// Asks the members of a running cluster who we are to them, and keeps who they are: without that they
/// would get no answers.
async fn join(config: &Config, engine: &dyn Engine, tls: Option<&PeerTls>) -> anyhow::Result<Identity> {
    let own = texts(&config.initial_advertise_peer_urls);
    for url in config.members().into_values().flatten().filter(|url| !own.contains(url)) {
        let mut client = ClusterClient::new(channel(std::slice::from_ref(&url), tls));
        let response = match client.member_list(MemberListRequest { linearizable: false }).await {
            Ok(response) => response.into_inner(),
            Err(status) => {
                warn!(url, %status, "cannot ask a member who is in the cluster");
                continue;
            }
        };
        let Some(member) =
            response.members.iter().find(|member| member.peer_ur_ls.iter().any(|url| own.contains(url)))
        else {
            bail!(
                "the cluster at {url} has no member with the URL {}: add it with `etcdctl member add`",
                own.join(",")
            );
        };
        let identity = Identity {
            cluster: response.header.as_ref().map_or(0, |header| header.cluster_id),
            member: member.id,
        };
        let members = response.members.iter().map(|member| (member.id, member.clone())).collect();
        save_first(engine, &State { members, ..Default::default() })?;
        info!(cluster = %format!("{:x}", identity.cluster), member = %format!("{:x}", member.id), "joining a cluster");
        return Ok(identity);
    }
    bail!("none of the other members in --initial-cluster could be reached")
}

/// FNV-1a over the texts; never zero, which means nobody.
fn hash(texts: &[String], token: &str) -> u64 {
    let bytes = texts.iter().map(String::as_str).chain([token]).flat_map(|text| text.bytes().chain([0]));
    bytes
        .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
        .max(1)
}

fn read_identity(path: &Path) -> anyhow::Result<Identity> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))
}

fn write_identity(path: &Path, identity: &Identity) -> anyhow::Result<()> {
    let part = path.with_extension("part");
    let mut file = File::create(&part).with_context(|| format!("cannot create {}", part.display()))?;
    file.write_all(&serde_json::to_vec(identity)?)?;
    file.sync_all()?;
    fs::rename(&part, path)?;
    if let Some(directory) = path.parent() {
        RealDisk.sync_directory(directory)?;
    }
    Ok(())
}
