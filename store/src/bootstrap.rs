//! Bootstrap and recovery: creates or joins a cluster at a member's first start, and afterwards loads the checkpoint and
//! replays the WAL.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use proto::etcd::cluster_client::ClusterClient;
use proto::etcd::{Member, MemberListRequest, MemberListResponse};
use tracing::{info, warn};

use crate::backup;
use crate::config::{ClusterState, Config, texts};
use crate::disk::{Disk, REPLACE_MEMBER, RealDisk};
use crate::engine::Engine;
use crate::raft::{Configuration, Position, Recovered, Recovery};
use crate::rpc::channel;
use crate::shared::Identity;
use crate::state::{State, StateDump, StateLoad};
use crate::tls::PeerTls;
use crate::wal::{SEGMENT_SIZE, Wal};

/// Timeout for other members to list the membership. Those of a new cluster have mostly not started yet.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

const STARTED_BEFORE: &str = "the others know this member as started, but its data directory is empty";

/// A member's state and WAL, recovered from disk.
pub(crate) struct Restored {
    pub(crate) identity: Identity,
    pub(crate) state: State,
    pub(crate) wal: Wal,
    pub(crate) log: Recovered,
    /// Whether this start founded a store without data, which so cannot be a restored one.
    pub(crate) began_empty: bool,
}

/// Locks the data and WAL directories, which may be one, for as long as the files are open.
pub(crate) fn lock_directories(config: &Config) -> anyhow::Result<Vec<File>> {
    let (data, log) = (config.data_dir(), config.wal_dir());
    let mut locks = vec![lock(&data)?];
    if log.canonicalize().ok() != Some(data.canonicalize()?) {
        locks.push(lock(&log)?);
    }
    Ok(locks)
}

fn lock(directory: &Path) -> anyhow::Result<File> {
    let name = directory.display();
    let file = fs::create_dir_all(directory).and_then(|()| File::open(directory));
    let file = file.with_context(|| format!("cannot open {name}"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("{name} is in use: stop the member that runs on it first"),
        Err(TryLockError::Error(error)) => Err(error).context(format!("cannot lock {name}")),
    }
}

/// Reads what the data directory holds, after creating or joining the cluster if it holds nothing.
pub(crate) async fn restore(
    config: &Config,
    engine: &dyn Engine,
    tls: Option<&PeerTls>,
) -> anyhow::Result<Restored> {
    let (identity_file, wal_dir) = (identity_file(config), config.wal_dir());
    let is_restart = identity_file.try_exists()?;
    let identity = if is_restart {
        let has_log = Wal::exists(&RealDisk, &wal_dir)?;
        ensure!(has_log, "the log is missing from {}. {REPLACE_MEMBER}", wal_dir.display());
        read_identity(&identity_file)?
    } else {
        ensure_no_log(config)?;
        match config.initial_cluster_state {
            ClusterState::New => {
                let others = fetch_member_lists(config, tls, BOOTSTRAP_TIMEOUT).await;
                bootstrap_cluster(config, engine, initial_state(config)?, &others)?
            }
            ClusterState::Existing => {
                join(config, engine, &fetch_member_lists(config, tls, JOIN_TIMEOUT).await)?
            }
        }
    };
    let (state, wal, log) = recover(engine, Arc::new(RealDisk), &wal_dir, SEGMENT_SIZE)?;
    if !is_restart {
        write_identity(config, &identity)?;
    }
    let began_empty =
        !is_restart && config.initial_cluster_state == ClusterState::New && config.initial_snapshot.is_none();
    Ok(Restored { identity, state, wal, log, began_empty })
}

/// Fills empty directories as the first start of an initial member would. `first` is the initial state and a string
/// that identifies it.
pub(crate) fn create(config: &Config, engine: &dyn Engine, first: (State, String)) -> anyhow::Result<()> {
    ensure_no_log(config)?;
    let identity = bootstrap_cluster(config, engine, first, &[])?;
    recover(engine, Arc::new(RealDisk), &config.wal_dir(), SEGMENT_SIZE)?;
    write_identity(config, &identity)
}

/// The file that marks a data directory as a member's.
pub(crate) fn identity_file(config: &Config) -> PathBuf {
    config.data_dir().join("identity.json")
}

fn ensure_no_log(config: &Config) -> anyhow::Result<()> {
    if Wal::exists(&RealDisk, &config.wal_dir())? {
        // An empty WAL is what an interrupted first start leaves.
        Wal::open(Arc::new(RealDisk), &config.wal_dir(), SEGMENT_SIZE, |_, _| {
            bail!("there is a log, but {} is missing. {REPLACE_MEMBER}", identity_file(config).display())
        })?;
    }
    Ok(())
}

fn initial_state(config: &Config) -> anyhow::Result<(State, String)> {
    let Some(path) = &config.initial_snapshot else { return Ok(Default::default()) };
    backup::read(path).with_context(|| format!("cannot begin with {}", path.display()))
}

/// Loads the newest intact checkpoint, and replays the WAL that continues it.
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
    // Only now is it certain that the WAL makes up for the damaged checkpoints.
    for damaged in engine.list()?.into_iter().filter(|index| *index > state.applied.index) {
        engine.remove(damaged)?;
    }
    // The member may have exited between writing a checkpoint and releasing the WAL.
    wal.release(engine.list()?.first().copied().unwrap_or_default());
    Ok((state, wal, log))
}

/// Loads the newest intact checkpoint; an empty state if there has never been one.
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
    Err(error.context(format!("no checkpoint can be read. {REPLACE_MEMBER}")))
}

fn load(engine: &dyn Engine, index: u64) -> anyhow::Result<State> {
    let mut load = StateLoad::default();
    for frame in engine.load(index)? {
        load.feed(&frame?)?;
    }
    load.finish().context("the checkpoint is empty")
}

/// Bootstraps a new cluster. Every initial member derives the same first checkpoint from the same flags.
fn bootstrap_cluster(
    config: &Config,
    engine: &dyn Engine,
    first: (State, String),
    others: &[MemberListResponse],
) -> anyhow::Result<Identity> {
    // The snapshot's members and alarms are dropped.
    let (State { kv, auth, .. }, sum) = first;
    // Neither members of the old cluster nor those given another snapshot may pass for members of this one.
    let token = &format!("{}{sum}", config.initial_cluster_token);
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
    ensure!(!has_started(others, member), "{STARTED_BEFORE}. {REPLACE_MEMBER}");
    let state = State {
        kv,
        auth,
        members: members.into_iter().map(|member| (member.id, member)).collect(),
        configuration: Configuration { voters: ids, ..Default::default() },
        // Not index 0: this state is not in the log, so a member that joins later must get it as a snapshot.
        applied: Position { index: 1, term: 1 },
        alarms: Default::default(),
    };
    save_first(engine, &state)?;
    info!(cluster = %format!("{cluster:x}"), member = %format!("{member:x}"), "bootstrapping a new cluster");
    Ok(Identity { cluster, member })
}

/// Saves the state that a member starts with as its first checkpoint.
pub(crate) fn save_first(engine: &dyn Engine, state: &State) -> anyhow::Result<()> {
    let mut dump = StateDump::begin(state);
    engine.save(state.applied.index, &mut std::iter::from_fn(|| dump.next(state, usize::MAX).map(Ok)))?;
    Ok(())
}

/// Returns the member list of each other member that responds.
async fn fetch_member_lists(
    config: &Config,
    tls: Option<&PeerTls>,
    timeout: Duration,
) -> Vec<MemberListResponse> {
    let ask = async |url: String| {
        let mut client = ClusterClient::new(channel(std::slice::from_ref(&url), tls));
        let response =
            tokio::time::timeout(timeout, client.member_list(MemberListRequest::default())).await.ok()?;
        response.inspect_err(|status| info!(url, %status, "cannot fetch the member list from a peer")).ok()
    };
    let own = texts(&config.initial_advertise_peer_urls);
    let urls = config.members().into_values().flatten().filter(|url| !own.contains(url));
    let responses = futures_util::future::join_all(urls.map(ask)).await;
    responses.into_iter().flatten().map(tonic::Response::into_inner).collect()
}

/// Whether a member has ever started: it publishes its name as soon as it does.
fn has_started(lists: &[MemberListResponse], id: u64) -> bool {
    lists.iter().flat_map(|list| &list.members).any(|member| member.id == id && !member.name.is_empty())
}

/// Looks up this member's ID in a running cluster, and saves the member list, without which it could not respond to its
/// peers.
fn join(config: &Config, engine: &dyn Engine, others: &[MemberListResponse]) -> anyhow::Result<Identity> {
    ensure!(!others.is_empty(), "none of the other members in --initial-cluster could be reached");
    let own = texts(&config.initial_advertise_peer_urls);
    let is_own = |member: &&Member| member.peer_ur_ls.iter().any(|url| own.contains(url));
    let known = others.iter().filter_map(|list| Some((list, list.members.iter().find(is_own)?.id)));
    // One that lags may still list the member that this one replaces.
    let Some((list, member)) = known.min_by_key(|(_, id)| has_started(others, *id)) else {
        bail!("the cluster has no member with the URL {}: add that member first", own.join(","));
    };
    ensure!(!has_started(others, member), "{STARTED_BEFORE}. {REPLACE_MEMBER}");
    let cluster = list.header.as_ref().map_or(0, |header| header.cluster_id);
    let members = list.members.iter().map(|member| (member.id, member.clone())).collect();
    save_first(engine, &State { members, ..Default::default() })?;
    info!(cluster = %format!("{cluster:x}"), member = %format!("{member:x}"), "joining a cluster");
    Ok(Identity { cluster, member })
}

/// Derives an ID by FNV-1a; never zero, which means no member.
fn hash(texts: &[String], token: &str) -> u64 {
    let bytes = texts.iter().map(String::as_str).chain([token]).flat_map(|text| text.bytes().chain([0]));
    process::fnv::hash64(&Vec::from_iter(bytes)).max(1)
}

fn read_identity(path: &Path) -> anyhow::Result<Identity> {
    let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))
}

/// Writes `identity.json`. It comes last, so that it proves that there was a WAL, even after a power cut.
fn write_identity(config: &Config, identity: &Identity) -> anyhow::Result<()> {
    RealDisk.sync_directory(&config.wal_dir().join(".."))?;
    Ok(process::AtomicFile::new(&identity_file(config)).write(serde_json::to_vec(identity)?)?)
}
