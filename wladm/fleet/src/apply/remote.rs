//! `wladm apply-step`: the host's side of `wladm apply`. It reads one request from standard input, so that no token or
//! password is on a command line, and prints the response as a line of JSON.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::Command;
use wladm_host::cluster::discovery;
use wladm_host::cluster::token::{Token, TokenKind};
use wladm_host::cluster_file::labels::NodeMetadata;
use wladm_host::config::default_ranges::ConfigFile;
use wladm_host::config::{ClusterConfig, HttpProxy};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::node::host::Host;
use wladm_host::node::preflight::Proposal;
use wladm_host::node::settings::HostSettings;
use wladm_host::node::supervisor::Supervisor;
use wladm_host::node::{self, services};
use wladm_host::operation::{self, Holder};
use wladm_host::orders::action::{self, Action};
use wladm_host::orders::staging::{Manifest, Staging};
use wladm_host::progress::{Progress, Timeout};

use super::precondition::{self, Installation, Precondition};
use super::{role, session, storage};
use crate::model::first_run::FirstRun;
use crate::model::observe::{self, INSTALLING};

pub(super) const FORMAT: Format = Format { name: "apply request", version: 1 };
const MAX_REQUEST_BYTES: u64 = 16 << 20;
/// A token is deleted after its join. This bounds that of an interrupted run.
const TOKEN_TTL: Duration = Duration::from_secs(30 * 60);
/// Timeout for a joining worker to reach a control plane that also has a public address.
const PRIVATE_TIMEOUT: Duration = Duration::from_secs(5);
const DATA_DIR: &str = "--data-dir=";
const INSTALL_SCRIPT: &str = include_str!("../../../../deploy/package/install.sh");

/// Followed by a NUL byte.
#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    pub timeout: u64,
    pub request: Request,
    /// Always true. The helper of 0.5 otherwise responds in an obsolete form.
    pub has_model: bool,
    /// The run, once it has the lock.
    pub holder: Option<Holder>,
    /// Whether the run has sent this host a [`Request::Lock`].
    pub has_session: bool,
    pub installation: Option<Installation>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Responds with an optional `Member`.
    Inspect(Manifest),
    /// Responds with a `ClusterView`.
    InspectCluster {
        /// Unused, but the helper of 0.5 requires it.
        is_unfinished: bool,
    },
    /// Responds with `Findings`.
    Examine(Box<Proposal>),
    /// Responds with those of the directories that hold something.
    FindData(Vec<PathBuf>),
    /// Begins a [`session`].
    Lock(Holder),
    Ensure(Precondition),
    /// Waits until the disruption budgets let this node's pods stop.
    AwaitBudgets(String),
    /// Starts the services that are stopped.
    Start,
    /// Responds with the names of the binaries to send.
    Stage(Manifest),
    /// The content of these binaries follows the request.
    Receive(Manifest, Vec<String>),
    /// Installs containerd and the other packages, where they are missing.
    InstallPackages,
    /// Responds with an [`Invitation`].
    Invite {
        name: String,
        control_plane: bool,
    },
    /// Runs `init`, or with an invitation `join`.
    Install {
        release: Manifest,
        flags: Vec<String>,
        config: Option<Box<ClusterConfig>>,
        invitation: Option<Invitation>,
        /// For `config`, if it turns out to be mapped to this host.
        implied_address: Option<(String, IpAddr)>,
        /// Whether the ranges of `config` are to follow the host's IP families.
        #[serde(default)]
        omits_ranges: bool,
    },
    /// Responds with whether the host changed.
    Perform(Action),
    ConfigureAll {
        config: Box<ClusterConfig>,
        skip: Vec<String>,
    },
    Converge(HostSettings),
    ChangeStorage(HostSettings),
    TakeRole {
        control_plane: bool,
        /// The cluster's control planes. After a restore, the host's own record may list none of them.
        servers: Option<Vec<Machine>>,
    },
    AssignRole(Machine),
    SetFirstRun(FirstRun),
    Label(String, NodeMetadata),
    Remove {
        name: String,
        force: bool,
    },
    /// Runs wladm, and responds with its output.
    Run(Vec<String>),
}

/// What one host joins with.
#[derive(Serialize, Deserialize)]
pub(super) struct Invitation {
    server: SocketAddr,
    /// For a worker that does not reach `server`.
    public_server: Option<SocketAddr>,
    pub token: String,
    /// The cluster's CAs, for a host that knows only those which a restore has taken back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_ca: Option<String>,
}

impl Request {
    /// Whether it is part of making a plan, and so depends on none.
    pub(super) fn is_inspection(&self) -> bool {
        matches!(self, Self::Inspect(_) | Self::InspectCluster { .. } | Self::Examine(_) | Self::FindData(_))
    }
}

/// Runs `wladm apply-step`.
pub async fn run() -> Result<()> {
    node::preflight::ensure_root()?;
    let (mut input, mut json) = (BufReader::new(tokio::io::stdin()), Vec::new());
    (&mut input).take(MAX_REQUEST_BYTES).read_until(0, &mut json).await?;
    let json = json.strip_suffix(&[0]).context("the request is incomplete")?;
    let Envelope { timeout, request, holder, has_session, installation, .. } =
        FORMAT.decode(json, "the request of `wladm apply`")?;
    let timeout = Timeout { timeout };
    if let Request::Lock(holder) = &request {
        return session::serve(holder, input, timeout).await;
    }

    let mut _share = None;
    if let Some(holder) = holder.filter(|_| !request.is_inspection()) {
        if has_session {
            operation::ensure_holds_host(&holder)?;
        }
        _share = Some(operation::join(&holder, timeout).await?);
    }
    let _step = action::lock(timeout).await?;
    if let Some(installation) = installation.filter(|_| !request.is_inspection()) {
        installation.ensure_is(Host::find(Path::new("/"))?.as_ref())?;
    }

    // A login script may have printed something without a newline.
    // Unescaped: `wladm apply` parses this JSON.
    std::println!("\n{}", respond(request, input, timeout).await?);
    Ok(())
}

async fn respond(request: Request, mut input: impl AsyncRead + Unpin, timeout: Timeout) -> Result<Value> {
    let own = std::env::current_exe()?;
    match request {
        Request::Inspect(release) => {
            if let Some(host) = Host::find(Path::new("/"))? {
                return Ok(json!(observe::member(&host, Some(&release)).await?));
            }
        }
        Request::InspectCluster { .. } => {
            return Ok(json!(observe::cluster(&Host::open_control_plane()?).await));
        }
        Request::Examine(proposal) => return Ok(json!(proposal.examine()?)),
        Request::FindData(directories) => return Ok(json!(precondition::occupied(directories))),
        Request::Lock(_) => unreachable!("a session is served without the lock of a step"),
        Request::Ensure(precondition) => precondition.ensure().await?,
        Request::AwaitBudgets(name) => storage::await_budgets(&name, timeout).await?,
        Request::ChangeStorage(settings) => storage::change(&settings, &mut Progress::new(timeout)).await?,
        Request::TakeRole { control_plane, servers } => {
            role::take(control_plane, servers, &Progress::new(timeout)).await?;
        }
        Request::AssignRole(machine) => role::assign(&machine, &mut Progress::new(timeout)).await?,
        Request::SetFirstRun(state) => set_first_run(state, &Progress::new(timeout))?,
        Request::Start => start()?,
        Request::Stage(release) => return Ok(json!(Staging::open()?.begin(&release)?)),
        Request::Invite { name, control_plane } => return Ok(json!(invite(name, control_plane).await?)),
        Request::Perform(action) => return Ok(json!(action.perform(timeout).await?)),
        Request::Run(arguments) => return Ok(json!(action::run(Command::new(own).args(arguments)).await?)),
        Request::Receive(release, names) => {
            let staging = Staging::open()?;
            for name in names {
                staging.receive(&release, &name, &mut input).await?;
            }
        }
        Request::InstallPackages => {
            action::run(Command::new("sh").args(["-c", &packages_script()]))
                .await
                .context("cannot install packages")?;
        }
        Request::Install { release, mut flags, mut config, invitation, implied_address, omits_ranges } => {
            // The run's next round moves the data to where the file has it.
            if Host::find(Path::new("/"))?.is_none() {
                let wanted = flags.iter().find_map(|flag| Some(flag.strip_prefix(DATA_DIR)?.into()));
                flags.retain(|flag| !flag.starts_with(DATA_DIR));
                flags.extend(
                    node::data_links::inherited(wanted).map(|path| format!("{DATA_DIR}{}", path.display())),
                );
            }
            if let Some(config) = &mut config {
                Installation::Nothing.ensure_is(Host::find(Path::new("/"))?.as_ref())?;
                FirstRun::Open.save()?;
                let own = wladm_host::network::addresses()?;
                if let Some((name, address)) = implied_address
                    && own.iter().all(|one| one.network.addr() != address)
                {
                    config.public_addresses.entry(name).or_insert(address);
                }
            }
            let config = config.map(|config| ConfigFile { config: *config, has_ranges: !omits_ranges });
            install(&release, &flags, config, invitation, timeout).await?;
        }
        Request::ConfigureAll { config, skip } => {
            let (file, skip) =
                (action::config_file(&config.to_yaml()?)?, skip.iter().map(|name| format!("--skip={name}")));
            action::run(
                action::wladm(&own, &["config", "apply", "--all"], timeout).arg(file.path()).args(skip),
            )
            .await?;
        }
        Request::Converge(settings) => converge(settings, timeout).await?,
        Request::Label(name, metadata) => {
            let apply = async || metadata.apply(&Host::open()?.connect().await?, &name).await;
            Progress::new(timeout).until(&format!("Updating the Node {name}"), apply).await?;
        }
        Request::Remove { name, force } => {
            action::run(
                action::wladm(&own, &["node", "remove", &name], timeout).args(force.then_some("--force")),
            )
            .await?;
            NodeMetadata::default().record(&Host::open()?.connect().await?, &name).await?;
        }
    }
    Ok(Value::Null)
}

/// The functions of install.sh, with a call of the one that installs what a tarball needs.
pub(super) fn packages_script() -> String {
    let functions = INSTALL_SCRIPT.strip_suffix("main \"$@\"\n").expect("install.sh ends by calling main");
    format!("{functions}install_dependencies\n")
}

/// An abandoned cluster's store, keys and backups are kept, since a user may have left more there than wladm sees.
fn set_first_run(state: FirstRun, progress: &Progress) -> Result<()> {
    let host = Host::open()?;
    state.save()?;
    if state != FirstRun::Abandoned {
        return Ok(());
    }
    host.supervisor.retain(|name| !["store", "apiserver", services::AGENT].contains(&name))?;
    let kept =
        format!("/var/lib/windlass/abandoned-{}", &wladm_host::pki::keys::digest(&host.cluster.ca)[..8]);
    wladm_host::command::run("sh", &["-ec", include_str!("abandon.sh"), &kept])?;
    progress.note(&format!("The earlier store, keys and backups are in {kept}"));
    Ok(())
}

fn start() -> Result<()> {
    let _lock = node::lock()?;
    let supervisor = Host::open()?.supervisor;
    supervisor.start(&supervisor.installed()?)
}

async fn invite(name: String, control_plane: bool) -> Result<Invitation> {
    let host = Host::open_control_plane()?;
    let kind = if control_plane { TokenKind::ControlPlanes } else { TokenKind::Node(name) };
    let token = Token::create(&host.connect().await?, &host.keys()?, &kind, TOKEN_TTL).await?;
    Ok(invitation_to(&host, control_plane, token.to_string()))
}

fn invitation_to(host: &Host, control_plane: bool, token: String) -> Invitation {
    let public = host.cluster.public_address(&host.machine).filter(|_| !control_plane);
    Invitation {
        server: (host.machine.address, API_PORT).into(),
        public_server: public.map(|address| (address, API_PORT).into()),
        token,
        restored_ca: None,
    }
}

/// Prefers the private address, if the cluster's own API server responds there.
async fn reachable_server(
    Invitation { server, public_server, token, .. }: &Invitation,
) -> Result<SocketAddr> {
    let Some(public) = public_server else { return Ok(*server) };
    let contact =
        tokio::time::timeout(PRIVATE_TIMEOUT, discovery::contact(&server.to_string(), &token.parse()?)).await;
    Ok(if matches!(contact, Ok(Ok(_))) { *server } else { *public })
}

async fn install(
    release: &Manifest,
    flags: &[String],
    config: Option<ConfigFile>,
    invitation: Option<Invitation>,
    timeout: Timeout,
) -> Result<()> {
    let staging = Staging::open()?;
    let verb = if invitation.is_some() { "join" } else { "init" };
    let mut command = action::wladm(&staging.verified_wladm(release)?, &[verb], timeout);
    // A lab's nodes share the machine's /usr.
    if Supervisor::detect()? == Supervisor::Systemd
        && let Err(error) = staging.link_commands()
    {
        Progress::new(timeout).note(&format!("Warning: {error:#}"));
    }
    match &invitation {
        Some(invitation) => {
            command.arg(reachable_server(invitation).await?.to_string()).env("WLADM_TOKEN", &invitation.token)
        }
        None => command.arg("--no-tokens"),
    };
    let file = config.map(|config| action::config_file(&config.to_yaml()?)).transpose()?;
    if let Some(file) = &file {
        command.arg("--config").arg(file.path());
    }
    // `init` would add the login's proxy to the configuration, which then differs from the file.
    for name in HttpProxy::VARIABLES {
        command.env_remove(name);
    }
    // The login would get an administrator's kubeconfig, and with it root without sudo's password.
    command.env_remove("SUDO_UID");

    files::write_public(Path::new(INSTALLING), "")?;
    if let Some(ca) = invitation.and_then(|invitation| invitation.restored_ca) {
        // `join` would take this host for one of another cluster.
        let mut host = Host::open()?;
        host.cluster.ca = ca;
        host.save_cluster()?;
    }
    action::run(command.args(flags)).await.map(drop)
}

/// Applies the cluster's configuration with `settings`, and returns to the earlier ones if that fails.
async fn converge(settings: HostSettings, timeout: Timeout) -> Result<()> {
    let before = Host::open()?;
    let apply = async |host: &Host| {
        let stored = Host::open()?;
        host.save_settings()?;
        // The agent rewrites containerd's configuration from the settings that it started with.
        if stored.containerd() != host.containerd() {
            host.supervisor.restart(services::AGENT)?;
        }
        Action::Configure { config: None }.perform(timeout).await.map(drop)
    };
    let wanted = Host { settings: before.settings.converged_to(settings), ..before.clone() };
    match apply(&wanted).await {
        Err(error) if wanted.settings != before.settings => {
            apply(&before).await.with_context(|| format!("{error:#}\nThe rollback failed too"))?;
            bail!("{error:#}\nThe host's earlier settings are in force again.")
        }
        applied => applied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_is_invited_to_the_public_address() {
        let mut host = Host::example(Path::new("/nonexistent"));
        let public = IpAddr::from([203, 0, 113, 1]);
        host.cluster.config.public_addresses.insert("cp1".to_owned(), public);
        let server = |control_plane| invitation_to(&host, control_plane, String::new()).public_server;
        assert_eq!(server(false), Some(SocketAddr::new(public, API_PORT)));
        assert_eq!(server(true), None);
    }
}
